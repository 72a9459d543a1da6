//! Parses the durations of flags.

use std::time::Duration;

/// Parses a positive duration such as `90s`, `30m`, `1h` or `7d`.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let invalid = || format!("{text:?} is not a duration: expected a number and s, m, h or d, such as 30m");
    let unit = match text.chars().next_back() {
        Some('s') => 1,
        Some('m') => 60,
        Some('h') => 3600,
        Some('d') => 86_400,
        _ => return Err(invalid()),
    };
    let number: u64 = text[..text.len() - 1].parse().map_err(|_| invalid())?;
    let duration = number.checked_mul(unit).map(Duration::from_secs);
    duration.filter(|duration| !duration.is_zero()).ok_or_else(invalid)
}
