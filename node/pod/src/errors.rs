//! Formats an error with its causes on one line, for statuses and logs.

/// An error with its causes in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    isopod_retry::chain(error)
}
