//! Converts store errors to API statuses.

use isopod_raft_store::{ProposeError, ReadError};
use isopod_spec::status::Status;

/// The status for a write that did not commit, or whose outcome is unknown.
pub fn propose_failed(error: &ProposeError) -> Status {
    match error {
        ProposeError::TooLarge { max, .. } => Status::too_large(*max),
        ProposeError::DuplicateKey { .. } => Status::internal(error),
        ProposeError::Unknown => Status::outcome_unknown(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    }
}

/// The status for a read that could not be served.
pub fn read_failed(error: &ReadError) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_did_not_happen_is_to_be_repeated() {
        let code_and_retry = |error| {
            let status = propose_failed(&error);
            (status.code, status.retry_after_seconds())
        };
        assert_eq!(code_and_retry(ProposeError::NoLeader), (503, Some(1)));
        assert_eq!(code_and_retry(ProposeError::Unknown), (503, None));
    }
}
