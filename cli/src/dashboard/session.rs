//! The gateway's sign-in: a link's code is exchanged, once, for a session token.
//!
//! The page sends the token in a header. A cookie would also go to other ports of the same host, where pods serve pages.

use std::time::{Duration, SystemTime};

use sha2::{Digest as _, Sha256};

/// How long a browser stays signed in.
const SESSION_TTL: Duration = Duration::from_secs(12 * 3600);

/// Only the hash is stored and compared, so the comparison's timing reveals nothing about the secret.
struct Secret {
    hash: Vec<u8>,
    /// On the wall clock, which also advances while the machine is suspended.
    issued: SystemTime,
    ttl: Duration,
}

impl Secret {
    fn new(issued: SystemTime, ttl: Duration) -> (Secret, String) {
        let text = format!("{:032x}", rand::random::<u128>());
        (Secret { hash: Sha256::digest(&text).to_vec(), issued, ttl }, text)
    }

    fn accepts(&self, text: &str, now: SystemTime) -> bool {
        Sha256::digest(text).to_vec() == self.hash
            && now.duration_since(self.issued).unwrap_or_default() < self.ttl
    }
}

pub(super) struct Session {
    code: Option<Secret>,
    token: Option<Secret>,
}

impl Session {
    /// Returns a session that is not signed in yet, and its sign-in code.
    pub(super) fn new(now: SystemTime, link_ttl: Duration) -> (Session, String) {
        let (code, text) = Secret::new(now, link_ttl);
        (Session { code: Some(code), token: None }, text)
    }

    /// Returns the session token if `code` is correct, unused and not expired.
    pub(super) fn sign_in(&mut self, code: &str, now: SystemTime) -> Option<String> {
        self.code.take_if(|secret| secret.accepts(code, now))?;
        let (token, text) = Secret::new(now, SESSION_TTL);
        self.token = Some(token);
        Some(text)
    }

    pub(super) fn accepts(&self, token: &str, now: SystemTime) -> bool {
        self.token.as_ref().is_some_and(|secret| secret.accepts(token, now))
    }

    pub(super) fn sign_out(&mut self) {
        self.token = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once_and_both_it_and_the_session_expire() {
        let (start, ttl) = (SystemTime::UNIX_EPOCH, Duration::from_secs(60));
        let (mut session, code) = Session::new(start, ttl);
        assert!(!session.accepts(&code, start) && !session.accepts("", start));
        assert_eq!(session.sign_in("wrong", start), None);
        assert_eq!(session.sign_in(&code, start + ttl), None);
        let token = session.sign_in(&code, start).unwrap();
        assert_eq!(session.sign_in(&code, start), None);
        assert!(session.accepts(&token, start + ttl) && !session.accepts(&token, start + SESSION_TTL));
        session.sign_out();
        assert!(!session.accepts(&token, start));
    }
}
