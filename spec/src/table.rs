//! Columns and cells of server-side tables, and the human-readable durations in them.
//!
//! Shapes follow `meta.k8s.io/v1` Table; durations follow `k8s.io/apimachinery/pkg/util/duration`.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use serde::{Serialize, Serializer};

/// The JSON type of a column's cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ColumnType {
    /// Text.
    String,
    /// Whole number.
    Integer,
    /// Boolean.
    Boolean,
    /// Floating point number (custom resources only).
    Number,
    /// Point in time, shown as age (custom resources only).
    Date,
}

/// A column's definition, as serialized in a Table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Column {
    /// The heading (clients upper-case it).
    pub name: Cow<'static, str>,
    /// Type of the cells.
    #[serde(rename = "type")]
    pub cell_type: ColumnType,
    /// `name` for the column that names the object, else empty.
    pub format: Cow<'static, str>,
    /// A one-sentence description.
    pub description: Cow<'static, str>,
    /// 0 is always shown, 1 only in wide output.
    pub priority: i32,
}

impl Column {
    const fn of(
        cell_type: ColumnType,
        name: &'static str,
        format: &'static str,
        description: &'static str,
    ) -> Column {
        Column {
            name: Cow::Borrowed(name),
            cell_type,
            format: Cow::Borrowed(format),
            description: Cow::Borrowed(description),
            priority: 0,
        }
    }

    /// A column of text, always shown.
    pub const fn text(name: &'static str, description: &'static str) -> Column {
        Column::of(ColumnType::String, name, "", description)
    }

    /// A column of whole numbers, always shown.
    pub const fn integer(name: &'static str, description: &'static str) -> Column {
        Column::of(ColumnType::Integer, name, "", description)
    }

    /// The same column, shown in wide output only.
    pub const fn wide(mut self) -> Column {
        self.priority = 1;
        self
    }

    /// The first column of most kinds.
    pub const NAME: Column =
        Column::of(ColumnType::String, "Name", "name", "Name is unique within a namespace.");

    /// Time since creation.
    pub const AGE: Column = Column::text("Age", "Time since the object was created.");

    /// The second of the two columns of kinds for which upstream defines no table.
    pub const CREATED_AT: Column = Column::text("Created At", "When the object was created.");
}

/// One cell of a row.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    /// Text.
    Text(String),
    /// A whole number.
    Integer(i64),
    /// A floating point number (custom resources only).
    Number(f64),
    /// A boolean.
    Boolean(bool),
    /// No value (custom resources without the column's field).
    Null,
}

impl Serialize for Cell {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Cell::Text(text) => serializer.serialize_str(text),
            Cell::Integer(number) => serializer.serialize_i64(*number),
            Cell::Number(number) => serializer.serialize_f64(*number),
            Cell::Boolean(truth) => serializer.serialize_bool(*truth),
            Cell::Null => serializer.serialize_unit(),
        }
    }
}

impl From<&str> for Cell {
    fn from(text: &str) -> Cell {
        Cell::Text(text.to_owned())
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Cell {
        Cell::Text(text)
    }
}

impl From<Option<&str>> for Cell {
    fn from(text: Option<&str>) -> Cell {
        Cell::Text(text.unwrap_or_default().to_owned())
    }
}

impl From<i32> for Cell {
    fn from(number: i32) -> Cell {
        Cell::Integer(number.into())
    }
}

impl From<i64> for Cell {
    fn from(number: i64) -> Cell {
        Cell::Integer(number)
    }
}

impl From<usize> for Cell {
    fn from(number: usize) -> Cell {
        Cell::Integer(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

/// A condition of a row's object, by which clients hide or grey the row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RowCondition {
    /// `Completed` is the only one in use.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// `True`.
    pub status: &'static str,
    /// The machine-readable reason.
    pub reason: &'static str,
    /// The human-readable description.
    pub message: &'static str,
}

/// Joins the first `shown` items with commas, followed by the count of the rest.
pub(crate) fn first_and_more(items: &[&str], shown: usize) -> String {
    match items.len() {
        count if count > shown => format!("{} + {} more...", items[..shown].join(","), count - shown),
        _ => items.join(","),
    }
}

/// The text of an age cell: time since `then`, or `<unknown>` when it is absent.
pub fn age(then: Option<&Time>, now: Timestamp) -> String {
    then.map_or_else(|| "<unknown>".to_owned(), |then| human_duration(now.as_second() - then.0.as_second()))
}

/// The cells of a kind with the columns [`Column::NAME`] and [`Column::CREATED_AT`].
pub fn name_and_creation(meta: &ObjectMeta) -> Vec<Cell> {
    let created = meta.creation_timestamp.as_ref().map(|time| time.0.to_string());
    vec![Cell::from(meta.name.as_deref()), Cell::from(created.as_deref())]
}

/// A human-readable duration for tables: at most two units, the second only where it is significant.
pub fn human_duration(seconds: i64) -> String {
    // A small clock skew between machines is tolerated; a more negative duration is invalid.
    if seconds < -1 {
        return "<invalid>".to_owned();
    }
    let seconds = seconds.max(0);
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86400);
    match () {
        () if seconds < 120 => format!("{seconds}s"),
        () if minutes < 10 => two_units(minutes, 'm', seconds % 60, 's'),
        () if hours < 3 => format!("{minutes}m"),
        () if hours < 8 => two_units(hours, 'h', minutes % 60, 'm'),
        () if hours < 48 => format!("{hours}h"),
        () if hours < 192 => two_units(days, 'd', hours % 24, 'h'),
        () if days < 365 * 2 => format!("{days}d"),
        () if days < 365 * 8 => two_units(days / 365, 'y', days % 365, 'd'),
        () => format!("{}y", days / 365),
    }
}

fn two_units(large: i64, large_unit: char, small: i64, small_unit: char) -> String {
    match small {
        0 => format!("{large}{large_unit}"),
        _ => format!("{large}{large_unit}{small}{small_unit}"),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use k8s_openapi::api::core::v1::{LimitRange, ServiceAccount};
    use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

    use super::*;
    use crate::testing::{check_row, create};

    #[test]
    fn durations_are_worded_as_in_upstream_tables() {
        const MINUTE: i64 = 60;
        const HOUR: i64 = 3600;
        const DAY: i64 = 86400;
        for (seconds, text) in [
            (-5, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (121, "2m1s"),
            (10 * MINUTE - 1, "9m59s"),
            (10 * MINUTE, "10m"),
            (3 * HOUR - 1, "179m"),
            (3 * HOUR, "3h"),
            (3 * HOUR + 5 * MINUTE, "3h5m"),
            (8 * HOUR - 1, "7h59m"),
            (8 * HOUR, "8h"),
            (48 * HOUR - 1, "47h"),
            (48 * HOUR, "2d"),
            (50 * HOUR, "2d2h"),
            (8 * DAY - 1, "7d23h"),
            (8 * DAY, "8d"),
            (2 * 365 * DAY - 1, "729d"),
            (2 * 365 * DAY, "2y"),
            (2 * 365 * DAY + DAY, "2y1d"),
            (8 * 365 * DAY - 1, "7y364d"),
            (8 * 365 * DAY, "8y"),
        ] {
            assert_eq!(human_duration(seconds), text, "{seconds} s");
        }
    }

    #[test]
    fn an_absent_time_has_no_age() {
        assert_eq!(age(None, Timestamp::UNIX_EPOCH), "<unknown>");
        assert_eq!(age(Some(&Time(Timestamp::UNIX_EPOCH)), Timestamp::UNIX_EPOCH), "0s");
    }

    #[test]
    fn kinds_with_little_to_show_are_a_name_and_a_time() {
        check_row::<ServiceAccount>(
            create::<ServiceAccount>("{metadata: {name: a}}").unwrap().as_ref(),
            expect![[r#"
                Name: "a"
                Age: "0s""#]],
        );
        check_row::<LimitRange>(
            create::<LimitRange>("{metadata: {name: a}, spec: {limits: []}}").unwrap().as_ref(),
            expect![[r#"
                Name: "a"
                Created At: "2026-01-01T00:00:00Z""#]],
        );
        let definition = "{metadata: {name: widgets.example.com}, spec: {group: example.com, scope: Cluster, \
                          names: {plural: widgets, kind: Widget}, versions: [{name: v1, served: true, \
                          storage: true, schema: {openAPIV3Schema: {type: object}}}]}}";
        check_row::<CustomResourceDefinition>(
            create::<CustomResourceDefinition>(definition).unwrap().as_ref(),
            expect![[r#"
                Name: "widgets.example.com"
                Created At: "2026-01-01T00:00:00Z""#]],
        );
    }

    #[test]
    fn cells_are_json_scalars() {
        let cells = [Cell::from("a"), Cell::from(3), Cell::Boolean(true), Cell::Null];
        assert_eq!(serde_json::to_string(&cells).unwrap(), r#"["a",3,true,null]"#);
    }
}
