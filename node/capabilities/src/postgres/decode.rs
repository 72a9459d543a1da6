//! Decodes the values of a row from PostgreSQL's binary format, within the limit on a result's size.

use bytes::Buf as _;
use jiff::civil::{Date, DateTime, Time};
use postgres_protocol::types::{self as wire, RangeBound};
use tokio_postgres::fallible_iterator::FallibleIterator as _;
use tokio_postgres::types::{FromSql, Type};

use super::Error;
use super::value::{DataType, Range, Value};
use crate::context::MAX_RESULT_BYTES;

type Decoded<T> = Result<T, Box<dyn std::error::Error + Sync + Send>>;

/// The bytes of a value of any type. `None` is NULL.
pub(super) struct Raw<'a>(Option<&'a [u8]>);

impl<'a> FromSql<'a> for Raw<'a> {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Decoded<Self> {
        Ok(Self(Some(raw)))
    }

    fn from_sql_null(_: &Type) -> Decoded<Self> {
        Ok(Self(None))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// Counts the memory of a decoded result, which can be many times its size on the wire.
#[derive(Default)]
pub(super) struct ResultBudget(usize);

impl ResultBudget {
    pub(super) fn take(&mut self, bytes: usize) -> Result<(), Error> {
        self.0 += bytes;
        if self.0 > MAX_RESULT_BYTES { Err(Error::TooLarge) } else { Ok(()) }
    }

    pub(super) fn used(&self) -> usize {
        self.0
    }
}

pub(super) fn value(
    column: &tokio_postgres::Column,
    Raw(raw): Raw<'_>,
    budget: &mut ResultBudget,
) -> Result<Value, Error> {
    budget.take(size_of::<Value>() + raw.map_or(0, <[u8]>::len))?;
    let Some(raw) = raw else { return Ok(Value::Null) };
    decode(column.type_(), raw, budget).map_err(|error| match error.downcast::<Error>() {
        Ok(error) => *error,
        Err(error) => {
            Error::Conversion(format!("cannot read column {:?}: {error}; cast it to text", column.name()))
        }
    })
}

fn decode(kind: &Type, mut raw: &[u8], budget: &mut ResultBudget) -> Decoded<Value> {
    let int32 = |raw: &[u8], _: &mut ResultBudget| wire::int4_from_sql(raw);
    let int64 = |raw: &[u8], _: &mut ResultBudget| wire::int8_from_sql(raw);
    let text = |raw: &[u8], _: &mut ResultBudget| wire::text_from_sql(raw).map(str::to_owned);
    Ok(match DataType::of(kind) {
        DataType::Boolean => Value::Boolean(wire::bool_from_sql(raw)?),
        DataType::Int8 => Value::Int8(wire::char_from_sql(raw)?),
        DataType::Int16 => Value::Int16(wire::int2_from_sql(raw)?),
        DataType::Int32 => Value::Int32(int32(raw, budget)?),
        DataType::Int64 => Value::Int64(int64(raw, budget)?),
        DataType::Floating32 => Value::Floating32(wire::float4_from_sql(raw)?),
        DataType::Floating64 => Value::Floating64(wire::float8_from_sql(raw)?),
        DataType::Str => Value::Str(text(raw, budget)?),
        DataType::Binary => Value::Binary(raw.to_vec()),
        DataType::Date => Value::Date(date(Date::from_sql(kind, raw)?)),
        DataType::Time => Value::Time(time(Time::from_sql(kind, raw)?)),
        DataType::Timestamp => {
            let moment = DateTime::from_sql(kind, raw)?;
            let ((year, month, day), (hour, minute, second, nanos)) =
                (date(moment.date()), time(moment.time()));
            Value::Datetime((year, month, day, hour, minute, second, nanos))
        }
        DataType::Uuid => Value::Uuid(uuid::Uuid::from_sql(kind, raw)?.to_string()),
        DataType::Jsonb => Value::Jsonb(raw.strip_prefix(&[1]).ok_or("unknown version of jsonb")?.to_vec()),
        DataType::Decimal => Value::Decimal(decimal(raw, budget)?),
        DataType::RangeInt32 => Value::RangeInt32(range(raw, budget, int32, 0)?),
        DataType::RangeInt64 => Value::RangeInt64(range(raw, budget, int64, 0)?),
        DataType::RangeDecimal => Value::RangeDecimal(range(raw, budget, decimal, "0".to_owned())?),
        DataType::ArrayInt32 => Value::ArrayInt32(array(raw, budget, int32)?),
        DataType::ArrayInt64 => Value::ArrayInt64(array(raw, budget, int64)?),
        DataType::ArrayDecimal => Value::ArrayDecimal(array(raw, budget, decimal)?),
        DataType::ArrayStr => Value::ArrayStr(array(raw, budget, text)?),
        DataType::Interval => Value::Interval {
            micros: raw.try_get_i64()?,
            days: raw.try_get_i32()?,
            months: raw.try_get_i32()?,
        },
        DataType::Other(_) => Value::Unsupported(raw.to_vec()),
    })
}

fn date(date: Date) -> (i32, u8, u8) {
    (date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs())
}

fn time(time: Time) -> (u8, u8, u8, u32) {
    let [hour, minute, second] = [time.hour(), time.minute(), time.second()].map(i8::unsigned_abs);
    (hour, minute, second, time.subsec_nanosecond().unsigned_abs())
}

/// A `numeric` is a count of digits in base 10,000, the exponent of the first, a sign, the number of decimal places, and the
/// digits.
fn decimal(mut raw: &[u8], budget: &mut ResultBudget) -> Decoded<String> {
    let (count, weight) = (raw.try_get_u16()?, i32::from(raw.try_get_i16()?));
    let (sign, places) = (raw.try_get_u16()?, raw.try_get_u16()?);
    let digits = (0..count).map(|_| raw.try_get_u16()).collect::<Result<Vec<_>, _>>()?;
    let sign = match sign {
        0x0000 => "",
        0x4000 => "-",
        0xC000 => return Ok("NaN".to_owned()),
        0xD000 => return Ok("Infinity".to_owned()),
        0xF000 => return Ok("-Infinity".to_owned()),
        _ => return Err("invalid sign of a numeric".into()),
    };
    let group = |index: i32| {
        format!("{:04}", usize::try_from(index).ok().and_then(|at| digits.get(at)).unwrap_or(&0))
    };
    let whole: String = (0..=weight).map(group).collect();
    let whole = Some(whole.trim_start_matches('0')).filter(|whole| !whole.is_empty()).unwrap_or("0");
    let mut fraction: String =
        (1..=i32::from(places.div_ceil(4))).map(|place| group(weight + place)).collect();
    fraction.truncate(places.into());
    budget.take(whole.len() + fraction.len())?;
    Ok(format!("{sign}{whole}{}{fraction}", if places > 0 { "." } else { "" }))
}

/// The interface has no empty range, so that becomes `[zero, zero)`.
fn range<T: Clone>(
    raw: &[u8],
    budget: &mut ResultBudget,
    element: impl Fn(&[u8], &mut ResultBudget) -> Decoded<T>,
    zero: T,
) -> Decoded<Range<T>> {
    let mut bound = |bound: RangeBound<Option<&[u8]>>| match bound {
        RangeBound::Inclusive(Some(raw)) => element(raw, budget).map(|value| Some((value, true))),
        RangeBound::Exclusive(Some(raw)) => element(raw, budget).map(|value| Some((value, false))),
        _ => Ok(None),
    };
    Ok(match wire::range_from_sql(raw)? {
        wire::Range::Empty => (Some((zero.clone(), true)), Some((zero, false))),
        wire::Range::Nonempty(lower, upper) => (bound(lower)?, bound(upper)?),
    })
}

fn array<T>(
    raw: &[u8],
    budget: &mut ResultBudget,
    element: impl Fn(&[u8], &mut ResultBudget) -> Decoded<T>,
) -> Decoded<Vec<Option<T>>> {
    let array = wire::array_from_sql(raw)?;
    if array.dimensions().count()? > 1 {
        return Err("the array has more than one dimension".into());
    }
    let (mut elements, mut values) = (array.values(), Vec::new());
    while let Some(raw) = elements.next()? {
        budget.take(size_of::<Option<T>>())?;
        values.push(raw.map(|raw| element(raw, budget)).transpose()?);
    }
    Ok(values)
}
