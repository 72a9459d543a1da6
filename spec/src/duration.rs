//! Parses durations in Go's syntax, with the further units that OpenAPI's `duration` format has.

/// Parses a duration such as `1h30m`, `-1.5s`, `2d` or `3 weeks` into nanoseconds; `None` if it is invalid.
pub fn duration_nanos(text: &str) -> Option<i64> {
    // Each unit's short name, long name and nanoseconds.
    const UNITS: [(&str, &str, f64); 8] = [
        ("ns", "nano", 1.0),
        ("us µs μs", "micro", 1e3),
        ("ms", "milli", 1e6),
        ("s", "sec", 1e9),
        ("m", "min", 6e10),
        ("h hr", "hour", 3.6e12),
        ("d", "day", 8.64e13),
        ("w wk", "week", 6.048e14),
    ];
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1.0, rest),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0);
    }
    let mut nanos = 0.0;
    while !rest.is_empty() {
        let end = rest.find(|char: char| !char.is_ascii_digit() && char != '.')?;
        let number: f64 = rest[..end].parse().ok()?;
        let after = rest[end..].trim_start();
        let (unit, after) =
            after.split_at(after.find(|char: char| !char.is_alphabetic()).unwrap_or(after.len()));
        let (_, _, size) = UNITS
            .iter()
            .find(|(short, long, _)| short.split(' ').any(|own| own == unit) || unit.starts_with(long))?;
        nanos += number * size;
        rest = after.trim_start();
    }
    let is_empty = text.trim_start_matches(['-', '+']).is_empty();
    (!is_empty && nanos < i64::MAX as f64).then_some((sign * nanos).round() as i64)
}
