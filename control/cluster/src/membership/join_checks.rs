//! Checks common to joining members and nodes: token, clock skew, protocol version and name.

use isopod_raft_store::{Revision, Snapshot};
use isopod_spec::status::Status;
use jiff::Timestamp;

use super::protocol;
use super::token::{self, Credential, Role};

/// Maximum clock skew between two machines, in seconds. Certificates are backdated by ten minutes, and each machine
/// evaluates leases, tokens and events by its own clock.
const CLOCK_DIFFERENCE_MAX: u64 = 60;
/// Maximum name length, as for host names.
const NAME_BYTES_MAX: usize = 253;

/// The credential, role and arrival time of a join request.
pub(super) struct Entry {
    credential: Credential,
    role: Role,
    /// Arrival time of the request; token expiry is checked against it.
    at: Timestamp,
}

impl Entry {
    /// Checks the protocol version and parses the token, without consulting the cluster's state.
    pub(super) fn read(version: u32, token: &str, role: Role) -> Result<Entry, Status> {
        if version != protocol::VERSION {
            return Err(Status::bad_request(format!(
                "the joining machine uses version {version} of the join protocol, but this cluster uses version {}: use the same release",
                protocol::VERSION
            )));
        }
        let credential = token.parse().map_err(|_| refused(token::TokenError::Unknown))?;
        Ok(Entry { credential, role, at: Timestamp::now() })
    }

    pub(super) fn credential(&self) -> &Credential {
        &self.credential
    }

    /// Validates the token, and returns the key of its Secret and that key's revision.
    pub(super) fn check_token(&self, state: &Snapshot) -> Result<(Vec<u8>, Revision), Status> {
        token::check_stored(state, &self.credential, self.role, self.at).map_err(refused)
    }

    /// Checks the clock skew.
    pub(super) fn check_clock(&self, theirs: i64) -> Result<(), Status> {
        clock(theirs, self.at.as_second()).map_err(Status::bad_request)
    }
}

fn refused(refused: token::TokenError) -> Status {
    Status::bad_request(refused.to_string())
}

fn clock(theirs: i64, ours: i64) -> Result<(), String> {
    let difference = theirs.saturating_sub(ours);
    if difference.unsigned_abs() <= CLOCK_DIFFERENCE_MAX {
        return Ok(());
    }
    let way = if difference > 0 { "ahead of" } else { "behind" };
    Err(format!(
        "the joining machine's clock is {} seconds {way} this member's, and the limit is {CLOCK_DIFFERENCE_MAX}: synchronize the clocks (for example with NTP) and try again",
        difference.unsigned_abs()
    ))
}

/// Checks that `name` is a valid host name. `what` is "member" or "node".
pub(super) fn check_name(name: &str, what: &str) -> Result<(), String> {
    let sound = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.');
    // A node's name goes into a DNS name in its certificate.
    let is_label = |label: &str| !label.is_empty() && !label.starts_with('-') && !label.ends_with('-');
    let is_dns = what != "node" || name.split('.').all(is_label);
    if !name.is_empty() && name.len() <= NAME_BYTES_MAX && name.bytes().all(sound) && is_dns {
        return Ok(());
    }
    Err(format!(
        "invalid {what} name {name:?}: it must be a host name of lower-case letters, digits, - and . only; choose another with --name"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_may_differ_by_a_minute() {
        assert_eq!([0, 60, -60].map(|difference| clock(1000 + difference, 1000)), [Ok(()), Ok(()), Ok(())]);
        let error = clock(4600, 1000).unwrap_err();
        assert!(error.contains("3600 seconds ahead of"), "{error}");
        let error = clock(i64::MIN, i64::MAX).unwrap_err();
        assert!(error.contains("behind"), "{error}");
    }

    #[test]
    fn another_release_and_what_is_no_token_are_refused_unseen() {
        let error = |version, token| Entry::read(version, token, Role::Node).err().expect("refused").message;
        assert!(error(protocol::VERSION + 1, "").contains("use the same release"));
        assert!(error(protocol::VERSION, "nonsense").contains("unknown token"));
    }

    #[test]
    fn names_are_those_of_hosts() {
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for (name, sound) in [
            ("b-1.example", true),
            ("12", true),
            ("", false),
            ("A", false),
            ("a b", false),
            ("a..b", false),
            ("a-", false),
            (&*long, false),
        ] {
            assert_eq!(check_name(name, "node").is_ok(), sound, "{name:?}");
        }
    }
}
