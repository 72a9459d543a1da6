//! What the store's errors mean to a client.

use isopod_raft_store::{ProposeError, ReadError};
use isopod_spec::status::Status;

/// A write that did not commit, or of which nobody knows.
pub(crate) fn propose_failed(error: &ProposeError) -> Status {
    match error {
        ProposeError::TooLarge { max, .. } => Status::too_large(*max),
        ProposeError::DuplicateKey { .. } => Status::internal(error),
        ProposeError::Unknown => Status::outcome_unknown(error.to_string()),
        _ => Status::unavailable(error.to_string()),
    }
}

/// A read that could not be served.
pub(crate) fn read_failed(error: &ReadError) -> Status {
    Status::unavailable(error.to_string())
}

/// Stored bytes that are no object of their kind.
pub(crate) fn corrupt(error: &serde_json::Error) -> Status {
    Status::internal(format!("a stored object cannot be decoded: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_did_not_happen_is_to_be_repeated() {
        let told = |error| {
            let status = propose_failed(&error);
            (status.code, status.retry_after_seconds())
        };
        assert_eq!(told(ProposeError::NoLeader), (503, Some(1)));
        assert_eq!(told(ProposeError::Unknown), (503, None));
    }
}
