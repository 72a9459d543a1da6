//! Decides when an approaching expiry deserves a warning.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};

const DAY: SignedDuration = SignedDuration::from_hours(24);

/// A warning from `days` before the CA expires.
pub(crate) fn ca_warning(expires_at: Timestamp, now: Timestamp, days: i32) -> Option<String> {
    let verb = if expires_at > now { "expires" } else { "expired" };
    (now.duration_until(expires_at) < DAY * days)
        .then(|| format!("the cluster's CA {verb} at {expires_at}: replace it with `isopod ca rotate`"))
}

/// The expiry warning for a client whose certificate has this `validity`. Applies in the last fifth of that period, for
/// at most 30 days, and from 90 days before the CA expires.
pub fn client_warning(
    validity: Range<Timestamp>,
    ca_expires_at: Timestamp,
    now: Timestamp,
) -> Option<String> {
    let notice = (validity.start.duration_until(validity.end) / 5).min(DAY * 30);
    (now.duration_until(validity.end) < notice)
        .then(|| format!("your client certificate expires at {}: get a new one", validity.end))
        .or_else(|| ca_warning(ca_expires_at, now, 90))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_warned_shortly_before_their_certificate_or_the_ca_expires() {
        let day = |days: i32| Timestamp::UNIX_EPOCH + DAY * days;
        for (life, ca_end, now, expected) in [
            (365, 3650, 334, ""),
            (365, 3650, 336, "your client"),
            (10, 3650, 7, ""),
            (10, 3650, 9, "your client"),
            (365, 100, 9, ""),
            (365, 100, 11, "the cluster's CA expires"),
            (365, 100, 101, "the cluster's CA expired"),
        ] {
            let warning = client_warning(day(0)..day(life), day(ca_end), day(now)).unwrap_or_default();
            assert!(
                warning.starts_with(expected) && warning.is_empty() == expected.is_empty(),
                "{now}: {warning}"
            );
        }
    }
}
