//! Parses the durations of all flags: Go's syntax, and also days.

use std::ffi::OsStr;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Arg, Command};
use isopod_spec::apiextensions::duration_nanos;

/// Accepts any duration but zero.
pub(crate) const POSITIVE: Parser = Parser { allows_zero: false, ..ANY };
/// Accepts any duration.
pub(crate) const ANY: Parser = Parser { allows_zero: true, range: None, default_unit: "", is_whole: false };

/// The `value_parser` of a flag.
#[derive(Clone, Copy)]
pub(crate) struct Parser {
    allows_zero: bool,
    range: Option<[&'static str; 2]>,
    default_unit: &'static str,
    is_whole: bool,
}

/// Accepts the durations from `min` to `max`.
pub(crate) fn range(min: &'static str, max: &'static str) -> Parser {
    Parser { range: Some([min, max]), ..ANY }
}

impl Parser {
    /// Also accepts an integer, in this unit.
    pub(crate) fn default_unit(self, unit: &'static str) -> Parser {
        Parser { default_unit: unit, ..self }
    }

    /// Rounds up to whole seconds, for a setting whose user would drop the fraction.
    pub(crate) fn whole_seconds(self) -> Parser {
        Parser { is_whole: true, ..self }
    }

    fn read(self, text: &str) -> Result<Duration, String> {
        let unit = if text.parse::<u64>().is_ok() { self.default_unit } else { "" };
        let mut time =
            parse(&format!("{text}{unit}")).ok_or("expected a duration such as 500ms, 1m30s or 7d")?;
        if self.is_whole && time.subsec_nanos() > 0 {
            time = Duration::from_secs(time.as_secs() + 1);
        }
        match self.range {
            Some([min, max]) if !(parse(min)..=parse(max)).contains(&Some(time)) => {
                Err(format!("must be from {min} to {max}"))
            }
            _ if time.is_zero() && !self.allows_zero => Err("must be more than 0".to_owned()),
            _ => Ok(time),
        }
    }
}

impl TypedValueParser for Parser {
    type Value = Duration;

    fn parse_ref(
        &self,
        command: &Command,
        flag: Option<&Arg>,
        value: &OsStr,
    ) -> Result<Duration, clap::Error> {
        let parser = *self;
        (move |text: &str| parser.read(text)).parse_ref(command, flag, value)
    }
}

fn parse(text: &str) -> Option<Duration> {
    let nanos = |text: &str| u64::try_from(duration_nanos(text)?).ok();
    // An integer with a one-letter unit may exceed the 292 years of Go's durations.
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if let (Ok(number), Some(unit)) = (number.parse::<u64>(), nanos(&format!("1{unit}"))) {
        return number.checked_mul(Duration::from_nanos(unit).as_secs()).map(Duration::from_secs);
    }
    match nanos(text)? {
        0 if text.contains(|digit: char| ('1'..='9').contains(&digit)) => None,
        nanos => Some(Duration::from_nanos(nanos)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_syntax_of_go_and_days() {
        let ms = Duration::from_millis;
        for (parser, text, expected) in [
            (POSITIVE, "1m30s", ms(90_000)),
            (POSITIVE, "5m0s", ms(300_000)),
            (POSITIVE, "4.1s", ms(4100)),
            (POSITIVE, "500ms", ms(500)),
            (POSITIVE, "1ns", Duration::from_nanos(1)),
            (POSITIVE, "7d", ms(7 * 86_400_000)),
            (POSITIVE, "999999d", ms(999_999 * 86_400_000)),
            (ANY, "0", Duration::ZERO),
            (ANY, "0s", Duration::ZERO),
            (ANY.default_unit("s"), "18446744073709551615", Duration::from_secs(u64::MAX)),
            (ANY.default_unit("d"), "2", ms(2 * 86_400_000)),
            (ANY.default_unit("d"), "2h", ms(2 * 3_600_000)),
            (ANY.whole_seconds(), "1ms", ms(1000)),
            (ANY.whole_seconds(), "1.1h", ms(3_960_000)),
            (range("1s", "30d"), "720h", ms(30 * 86_400_000)),
        ] {
            assert_eq!(parser.read(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "h", "1", "10", "1y", "-1h", "1ä", "0.1ns", "99999999999999999999h", "1m30"] {
            assert!(ANY.read(text).unwrap_err().contains("such as 500ms"), "{text:?}");
        }
        assert_eq!(POSITIVE.read("0s").unwrap_err(), "must be more than 0");
        for text in ["0", "999ms", "30d1s"] {
            assert_eq!(range("1s", "30d").read(text).unwrap_err(), "must be from 1s to 30d");
        }
    }
}
