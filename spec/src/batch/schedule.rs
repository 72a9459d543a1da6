//! Five-field cron schedules as Kubernetes parses them: month and day names, lists, ranges, steps, `@` descriptors, and
//! `@every` with a duration. Computes their run times in any time zone.
//!
//! Semantics and messages follow the parser that Kubernetes uses. Two rules are surprising: if both the day of the
//! month and the day of the week are restricted, either may match; and a time that daylight saving skips does not run.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::duration::duration_nanos;

/// Search horizon: 29 February occurs at least every eight years.
const DAYS_AHEAD: usize = 8 * 366;

/// Why a schedule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// Too many or too few fields.
    #[error("expected exactly 5 fields, found {found}: [{text}]")]
    Fields {
        /// The number of fields.
        found: usize,
        /// The fields as written.
        text: String,
    },
    /// An unknown `@` descriptor.
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    /// The argument of `@every` is not a duration.
    #[error("failed to parse duration {0}")]
    Duration(String),
    /// Neither a number nor a name.
    #[error("failed to parse int from {0}")]
    Number(String),
    /// A value is out of its field's range.
    #[error("{value} is outside of {min} to {max}: {text}")]
    Range {
        /// The given value.
        value: u32,
        /// The minimum.
        min: u32,
        /// The maximum.
        max: u32,
        /// The expression that contains it.
        text: String,
    },
    /// More than one `-` or `/`, a descending range, or a step of zero.
    #[error("not a value, a range or a step: {0}")]
    Form(String),
    /// The schedule contains a time zone, which belongs in `timeZone`.
    #[error("cannot use TZ or CRON_TZ in schedule, use timeZone field instead")]
    Zone,
}

/// A parsed cron schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule(Rule);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Rule {
    Calendar(Calendar),
    /// Whenever a whole number of periods has passed since the origin. Both in seconds; the period is at least 1.
    Every {
        period: i64,
        origin: i64,
    },
}

/// The five fields, in local time.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Calendar {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Whether the day of the month is unrestricted. `any_weekday` is the same for the day of the week.
    any_day: bool,
    any_weekday: bool,
}

/// The values a field can have, and names for them.
struct Field {
    min: u32,
    max: u32,
    names: &'static [&'static str],
}

const MINUTES: Field = Field { min: 0, max: 59, names: &[] };
const HOURS: Field = Field { min: 0, max: 23, names: &[] };
const DAYS: Field = Field { min: 1, max: 31, names: &[] };
const MONTHS: Field = Field {
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
const WEEKDAYS: Field = Field { min: 0, max: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

impl Schedule {
    /// Parses a schedule.
    pub fn parse(text: &str) -> Result<Schedule, ScheduleError> {
        let text = text.trim();
        if text.starts_with("TZ=") || text.starts_with("CRON_TZ=") {
            return Err(ScheduleError::Zone);
        }
        if let Some(duration) = text.strip_prefix("@every ") {
            // Go's duration syntax, which has no days and no spelled-out units.
            let mut units = duration.split(|char: char| char.is_ascii_digit() || ".+-".contains(char));
            let is_plain =
                units.all(|unit| ["", "ns", "us", "µs", "μs", "ms", "s", "m", "h"].contains(&unit));
            let nanos = duration_nanos(duration)
                .filter(|_| is_plain)
                .ok_or_else(|| ScheduleError::Duration(text.to_owned()))?;
            return Ok(Schedule(Rule::Every { period: (nanos / 1_000_000_000).max(1), origin: 0 }));
        }
        let text = if text.starts_with('@') { word(text)? } else { text };
        let fields: Vec<&str> = text.split_whitespace().collect();
        let &[minutes, hours, days, months, weekdays] = fields.as_slice() else {
            return Err(ScheduleError::Fields { found: fields.len(), text: fields.join(" ") });
        };
        let ((days, any_day), (weekdays, any_weekday)) = (DAYS.parse(days)?, WEEKDAYS.parse(weekdays)?);
        Ok(Schedule(Rule::Calendar(Calendar {
            minutes: MINUTES.parse(minutes)?.0,
            hours: HOURS.parse(hours)?.0,
            days,
            months: MONTHS.parse(months)?.0,
            weekdays,
            any_day,
            any_weekday,
        })))
    }

    /// This schedule with the periods of `@every` counted from `start`: the last run, or the creation time.
    #[must_use]
    pub fn counted_from(&self, start: Timestamp) -> Schedule {
        match self.0 {
            Rule::Calendar(_) => self.clone(),
            Rule::Every { period, .. } => Schedule(Rule::Every { period, origin: start.as_second() }),
        }
    }

    /// The first run time after `after`; `None` if there is none within eight years.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match self.0 {
            Rule::Calendar(ref calendar) => calendar.next(after, zone),
            Rule::Every { period, origin } => {
                Timestamp::from_second(origin + (periods(origin, period, after) + 1) * period).ok()
            }
        }
    }

    /// The last run time later than `after` and not later than `until`, and the number of such times, capped at
    /// `count_max`.
    pub fn last(
        &self,
        after: Timestamp,
        until: Timestamp,
        zone: &TimeZone,
        count_max: usize,
    ) -> Option<(Timestamp, usize)> {
        match self.0 {
            Rule::Calendar(ref calendar) => calendar.last(after, until, zone, count_max),
            Rule::Every { period, origin } => {
                let passed = periods(origin, period, until);
                let count = usize::try_from(passed - periods(origin, period, after)).ok()?;
                let due = Timestamp::from_second(origin + passed * period).ok()?;
                (count > 0).then_some((due, count.min(count_max.saturating_add(1))))
            }
        }
    }
}

/// The number of whole periods between the origin and `time`.
fn periods(origin: i64, period: i64, time: Timestamp) -> i64 {
    (time.as_second() - origin).div_euclid(period)
}

impl Calendar {
    fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let first = zone.to_datetime(after).date();
        let mut days = std::iter::successors(Some(first), |day| day.tomorrow().ok()).take(DAYS_AHEAD);
        days.find_map(|day| self.due_on(day, zone).into_iter().find(|due| *due > after))
    }

    fn last(
        &self,
        after: Timestamp,
        until: Timestamp,
        zone: &TimeZone,
        count_max: usize,
    ) -> Option<(Timestamp, usize)> {
        let (first, last) = (zone.to_datetime(after).date(), zone.to_datetime(until).date());
        let (mut found, mut count) = (None, 0);
        let days = std::iter::successors(Some(last), |day| day.yesterday().ok()).take(DAYS_AHEAD);
        for day in days.take_while(|day| *day >= first) {
            let due = self.due_on(day, zone).into_iter().rev();
            for time in due.filter(|time| *time > after && *time <= until) {
                found = found.or(Some(time));
                count += 1;
                if count > count_max {
                    return found.map(|time| (time, count));
                }
            }
        }
        found.map(|time| (time, count))
    }

    /// The run times on one local day, in order. When the clock is set back, an hour occurs twice.
    fn due_on(&self, day: Date, zone: &TimeZone) -> Vec<Timestamp> {
        if !self.has_day(day) {
            return Vec::new();
        }
        let mut due = Vec::new();
        for hour in (0..24_i8).filter(|hour| has(self.hours, hour.unsigned_abs().into())) {
            for minute in (0..60_i8).filter(|minute| has(self.minutes, minute.unsigned_abs().into())) {
                let time = DateTime::from_parts(day, Time::constant(hour, minute, 0, 0));
                match zone.to_ambiguous_timestamp(time).offset() {
                    AmbiguousOffset::Unambiguous { offset } => due.extend(offset.to_timestamp(time)),
                    AmbiguousOffset::Gap { .. } => {}
                    AmbiguousOffset::Fold { before, after } => {
                        due.extend(before.to_timestamp(time));
                        due.extend(after.to_timestamp(time));
                    }
                }
            }
        }
        due.sort_unstable();
        due
    }

    fn has_day(&self, day: Date) -> bool {
        let weekday = day.weekday().to_sunday_zero_offset().unsigned_abs().into();
        let of_month = has(self.days, day.day().unsigned_abs().into());
        let of_week = has(self.weekdays, weekday);
        let suits = if self.any_day || self.any_weekday { of_month && of_week } else { of_month || of_week };
        suits && has(self.months, day.month().unsigned_abs().into())
    }
}

fn has(set: u64, value: u32) -> bool {
    set & (1 << value) != 0
}

/// Expands an `@` descriptor.
fn word(text: &str) -> Result<&'static str, ScheduleError> {
    match text {
        "@yearly" | "@annually" => Ok("0 0 1 1 *"),
        "@monthly" => Ok("0 0 1 * *"),
        "@weekly" => Ok("0 0 * * 0"),
        "@daily" | "@midnight" => Ok("0 0 * * *"),
        "@hourly" => Ok("0 * * * *"),
        _ => Err(ScheduleError::Descriptor(text.to_owned())),
    }
}

impl Field {
    /// Returns the values as a bit set, and whether the field is unrestricted.
    fn parse(&self, text: &str) -> Result<(u64, bool), ScheduleError> {
        let (mut set, mut any) = (0, false);
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (bits, all) = self.part(part)?;
            set |= bits;
            any |= all;
        }
        if set == 0 { Err(ScheduleError::Form(text.to_owned())) } else { Ok((set, any)) }
    }

    /// Parses `*`, `a` or `a-b`, each with an optional `/step`. `a/step` runs to the field's maximum.
    fn part(&self, text: &str) -> Result<(u64, bool), ScheduleError> {
        let wrong = || ScheduleError::Form(text.to_owned());
        let (range, step) = match text.split_once('/') {
            Some((range, step)) => (range, Some(number(step)?)),
            None => (text, None),
        };
        let (first, last, any) = match range.split_once('-') {
            None if range == "*" || range == "?" => (self.min, self.max, step.is_none_or(|step| step <= 1)),
            None => {
                let value = self.value(range)?;
                (value, if step.is_some() { self.max } else { value }, false)
            }
            Some((first, last)) => (self.value(first)?, self.value(last)?, false),
        };
        for value in [first, last] {
            if !(self.min..=self.max).contains(&value) {
                let (min, max, text) = (self.min, self.max, text.to_owned());
                return Err(ScheduleError::Range { value, min, max, text });
            }
        }
        let step = step.unwrap_or(1);
        if first > last || step == 0 {
            return Err(wrong());
        }
        let bits = (first..=last).step_by(usize::try_from(step).map_err(|_| wrong())?);
        Ok((bits.fold(0, |set, value| set | 1 << value), any))
    }

    fn value(&self, text: &str) -> Result<u32, ScheduleError> {
        let name = text.to_ascii_lowercase();
        match self.names.iter().position(|own| *own == name) {
            Some(position) => Ok(self.min + u32::try_from(position).expect("there are few names")),
            None => number(text),
        }
    }
}

fn number(text: &str) -> Result<u32, ScheduleError> {
    text.parse().map_err(|_| ScheduleError::Number(text.to_owned()))
}

#[cfg(test)]
mod tests;
