//! Encodes parameters in PostgreSQL's text format, so that the server converts each to the type that its statement needs.

use std::error::Error;
use std::fmt::Display;

use bytes::BytesMut;
use tokio_postgres::types::{Format, IsNull, ToSql, Type, to_sql_checked};

use super::value::{Range, Value};

/// The Julian day of 1970-01-01.
const UNIX_EPOCH_DAY: i64 = 2_440_588;
const DAY_SECONDS: i64 = 86_400;

impl ToSql for Value {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let text = match self {
            Self::Null => return Ok(IsNull::Yes),
            Self::Binary(bytes) | Self::Jsonb(bytes) | Self::Unsupported(bytes) => {
                out.extend_from_slice(bytes);
                return Ok(IsNull::No);
            }
            Self::Boolean(value) => value.to_string(),
            Self::Int8(value) => value.to_string(),
            Self::Int16(value) => value.to_string(),
            Self::Int32(value) => value.to_string(),
            Self::Int64(value) => value.to_string(),
            Self::Floating32(value) => value.to_string(),
            Self::Floating64(value) => value.to_string(),
            Self::Str(text) | Self::Uuid(text) | Self::Decimal(text) => text.clone(),
            &Self::Date((year, month, day)) => date(year, month, day),
            &Self::Time((hour, minute, second, nanos)) => time(hour, minute, second, nanos),
            &Self::Datetime((year, month, day, hour, minute, second, nanos)) => {
                format!("{} {}+00", date(year, month, day), time(hour, minute, second, nanos))
            }
            Self::Timestamp(seconds) => {
                let (day, rest) = (seconds.div_euclid(DAY_SECONDS), seconds.rem_euclid(DAY_SECONDS));
                format!(
                    "J{} {:02}:{:02}:{:02}+00",
                    UNIX_EPOCH_DAY + day,
                    rest / 3600,
                    rest / 60 % 60,
                    rest % 60
                )
            }
            Self::RangeInt32(bounds) => range(bounds),
            Self::RangeInt64(bounds) => range(bounds),
            Self::RangeDecimal(bounds) => range(bounds),
            Self::ArrayInt32(values) => array(values),
            Self::ArrayInt64(values) => array(values),
            Self::ArrayDecimal(values) | Self::ArrayStr(values) => array(values),
            Self::Interval { micros, days, months } => {
                format!("{months:+} months {days:+} days {micros:+} microseconds")
            }
        };
        out.extend_from_slice(text.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        if matches!(self, Self::Binary(_) | Self::Unsupported(_)) { Format::Binary } else { Format::Text }
    }

    to_sql_checked!();
}

fn date(year: i32, month: u8, day: u8) -> String {
    let (year, era) = if year > 0 { (i64::from(year), "") } else { (1 - i64::from(year), " BC") };
    format!("{year:04}-{month:02}-{day:02}{era}")
}

fn time(hour: u8, minute: u8, second: u8, nanos: u32) -> String {
    format!("{hour:02}:{minute:02}:{second:02}.{:06}", (nanos / 1000).min(999_999))
}

fn quoted(value: &impl Display) -> String {
    format!("\"{}\"", value.to_string().replace('\\', "\\\\").replace('"', "\\\""))
}

fn range<T: Display>((lower, upper): &Range<T>) -> String {
    let text = |bound: &Option<(T, bool)>| bound.as_ref().map(|(value, _)| quoted(value)).unwrap_or_default();
    let open = if matches!(lower, Some((_, true))) { '[' } else { '(' };
    let close = if matches!(upper, Some((_, true))) { ']' } else { ')' };
    format!("{open}{},{}{close}", text(lower), text(upper))
}

fn array<T: Display>(values: &[Option<T>]) -> String {
    let values = values.iter().map(|value| value.as_ref().map_or_else(|| "NULL".to_owned(), quoted));
    format!("{{{}}}", values.collect::<Vec<_>>().join(","))
}
