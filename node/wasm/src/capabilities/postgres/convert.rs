//! Converts PostgreSQL's values and errors for each version of the interface. A type that a version lacks is `unsupported`.

use isopod_capabilities::postgres::{DataType, DbError, Error, Range, Rows, Value};

use super::spin4::RangeBoundKind;
use super::{spin3, spin4, types2};

/// Implements the conversions of one version. The listed cases are the same on both sides; the arms handle the others.
macro_rules! version {
    (
        $types:ident: $($case:ident)*;
        parameters { $($parameter:pat => $to_value:expr,)* }
        values { $($value:pat => $to_guest:expr,)* }
        types { $($kind:pat => $to_kind:expr,)* }
    ) => {
        const _: () = {
            use $types::{DbDataType as Kind, DbValue as Guest, ParameterValue as Parameter};

            impl From<Parameter> for Value {
                fn from(parameter: Parameter) -> Self {
                    match parameter {
                        $(Parameter::$case(inner) => Self::$case(inner),)*
                        Parameter::DbNull => Self::Null,
                        $($parameter => $to_value,)*
                    }
                }
            }

            impl From<Rows> for $types::RowSet {
                fn from(result: Rows) -> Self {
                    let value = |value| match value {
                        $(Value::$case(inner) => Guest::$case(inner),)*
                        Value::Null => Guest::DbNull,
                        $($value => $to_guest,)*
                    };
                    let kind = |kind| match kind {
                        $(DataType::$case => Kind::$case,)*
                        $($kind => $to_kind,)*
                    };
                    let columns = result.columns.into_iter();
                    Self {
                        columns: columns.map(|column| $types::Column { name: column.name, data_type: kind(column.data_type) }).collect(),
                        rows: result.rows.into_iter().map(|row| row.into_iter().map(value).collect()).collect(),
                    }
                }
            }
        };
    };
}

version! {
    types2: Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary;
    parameters {
        Parameter::Uint8(number) => Value::Int64(number.into()),
        Parameter::Uint16(number) => Value::Int64(number.into()),
        Parameter::Uint32(number) => Value::Int64(number.into()),
        Parameter::Uint64(number) => Value::Decimal(number.to_string()),
    }
    values { _ => Guest::Unsupported, }
    types { _ => Kind::Other, }
}

version! {
    spin3: Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary Date Time Timestamp;
    parameters { Parameter::Datetime(moment) => Value::Datetime(moment), }
    values {
        Value::Datetime(moment) => Guest::Datetime(moment),
        _ => Guest::Unsupported,
    }
    types { _ => Kind::Other, }
}

version! {
    spin4: Boolean Int8 Int16 Int32 Int64 Floating32 Floating64 Str Binary Date Time Timestamp Uuid Jsonb Decimal
        ArrayInt32 ArrayInt64 ArrayDecimal ArrayStr;
    parameters {
        Parameter::Datetime(moment) => Value::Datetime(moment),
        Parameter::RangeInt32(range) => Value::RangeInt32(range_from_guest(range)),
        Parameter::RangeInt64(range) => Value::RangeInt64(range_from_guest(range)),
        Parameter::RangeDecimal(range) => Value::RangeDecimal(range_from_guest(range)),
        Parameter::Interval(spin4::Interval { micros, days, months }) => Value::Interval { micros, days, months },
    }
    values {
        Value::Datetime(moment) => Guest::Datetime(moment),
        Value::RangeInt32(range) => Guest::RangeInt32(range_to_guest(range)),
        Value::RangeInt64(range) => Guest::RangeInt64(range_to_guest(range)),
        Value::RangeDecimal(range) => Guest::RangeDecimal(range_to_guest(range)),
        Value::Interval { micros, days, months } => Guest::Interval(spin4::Interval { micros, days, months }),
        Value::Unsupported(bytes) => Guest::Unsupported(bytes),
    }
    types {
        DataType::RangeInt32 => Kind::RangeInt32,
        DataType::RangeInt64 => Kind::RangeInt64,
        DataType::RangeDecimal => Kind::RangeDecimal,
        DataType::Interval => Kind::Interval,
        DataType::Other(name) => Kind::Other(name),
    }
}

type GuestRange<T> = (Option<(T, RangeBoundKind)>, Option<(T, RangeBoundKind)>);

fn range_from_guest<T>((lower, upper): GuestRange<T>) -> Range<T> {
    let bound = |(value, kind)| (value, kind == RangeBoundKind::Inclusive);
    (lower.map(bound), upper.map(bound))
}

fn range_to_guest<T>((lower, upper): Range<T>) -> GuestRange<T> {
    let bound = |(value, inclusive)| {
        (value, if inclusive { RangeBoundKind::Inclusive } else { RangeBoundKind::Exclusive })
    };
    (lower.map(bound), upper.map(bound))
}

impl From<Error> for types2::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Connection(text) => Self::ConnectionFailed(text),
            Error::Parameter(text) => Self::BadParameter(text),
            Error::Conversion(text) => Self::ValueConversionFailed(text),
            Error::Database(_) | Error::TooLarge => Self::QueryFailed(error.to_string()),
        }
    }
}

impl From<Error> for spin4::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Connection(text) => Self::ConnectionFailed(text),
            Error::Parameter(text) => Self::BadParameter(text),
            Error::Conversion(text) => Self::ValueConversionFailed(text),
            Error::Database(error) => Self::QueryFailed(spin4::QueryError::DbError(details(&error))),
            Error::TooLarge => Self::QueryFailed(spin4::QueryError::Text(error.to_string())),
        }
    }
}

fn details(error: &DbError) -> spin4::DbError {
    let extras = [
        ("column", error.column()),
        ("constraint", error.constraint()),
        ("hint", error.hint()),
        ("routine", error.routine()),
        ("schema", error.schema()),
        ("table", error.table()),
    ];
    spin4::DbError {
        as_text: error.to_string(),
        severity: error.severity().to_owned(),
        code: error.code().code().to_owned(),
        message: error.message().to_owned(),
        detail: error.detail().map(str::to_owned),
        extras: extras
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())))
            .collect(),
    }
}
