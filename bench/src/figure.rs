//! Measured values, and the Markdown table in which they are printed.

/// The unit of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    PerSecond,
    Milliseconds,
    Microseconds,
    Seconds,
    Kibibytes,
    Mebibytes,
    Percent,
    Count,
}

impl Unit {
    fn suffix(self) -> &'static str {
        match self {
            Unit::PerSecond => "/s",
            Unit::Milliseconds => " ms",
            Unit::Microseconds => " µs",
            Unit::Seconds => " s",
            Unit::Kibibytes => " KiB",
            Unit::Mebibytes => " MiB",
            Unit::Percent => " %",
            Unit::Count => "",
        }
    }
}

/// NaN if there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = |at: usize| values.get(at).copied().unwrap_or(f64::NAN);
    f64::midpoint(middle(values.len().saturating_sub(1) / 2), middle(values.len() / 2))
}

/// One row of a table.
#[derive(Debug, Clone)]
pub(crate) struct Figure {
    name: String,
    unit: Unit,
    measured: f64,
    baseline: Option<(&'static str, f64)>,
}

impl Figure {
    pub(crate) fn new(name: impl Into<String>, measured: f64, unit: Unit) -> Figure {
        Figure { name: name.into(), unit, measured, baseline: None }
    }

    /// Adds the value that `name` achieved in the same run, if it was measured.
    pub(crate) fn baseline(self, name: &'static str, value: impl Into<Option<f64>>) -> Figure {
        let value = value.into().filter(|value| !value.is_nan());
        Figure { baseline: value.map(|value| (name, value)), ..self }
    }

    fn ratio(&self) -> Option<f64> {
        self.baseline.map(|(_, baseline)| self.measured / baseline)
    }

    fn cells(&self) -> [Option<String>; 4] {
        let value = |value: f64| format!("{}{}", number(value), self.unit.suffix());
        [
            Some(self.name.clone()),
            Some(value(self.measured)),
            self.baseline.map(|(name, baseline)| format!("{} ({name})", value(baseline))),
            self.ratio().map(number),
        ]
    }
}

/// Gives each of `ours` the figure of the same name in `theirs` as its baseline.
pub(crate) fn compare(ours: Vec<Figure>, name: &'static str, theirs: &[Figure]) -> Vec<Figure> {
    let with_baseline = |figure: Figure| {
        let other = theirs.iter().find(|other| other.name == figure.name);
        figure.baseline(name, other.map(|other| other.measured))
    };
    ours.into_iter().map(with_baseline).collect()
}

/// A Markdown table without the columns that would be empty.
pub(crate) fn table(figures: &[Figure]) -> String {
    const HEAD: [&str; 4] = ["Measurement", "Isopod", "Baseline", "Ratio"];
    let rows: Vec<_> = figures.iter().map(Figure::cells).collect();
    let mut lines = vec!["|".to_owned(); rows.len() + 2];
    for (column, head) in HEAD.into_iter().enumerate() {
        if rows.iter().all(|row| row[column].is_none()) {
            continue;
        }
        let cells = rows.iter().map(|row| row[column].as_deref().unwrap_or_default());
        let width = cells.clone().chain([head]).map(|cell| cell.chars().count()).max().unwrap_or(0);
        let rule = "-".repeat(width);
        for (line, cell) in lines.iter_mut().zip([head, rule.as_str()].into_iter().chain(cells)) {
            line.push_str(&format!(" {cell:<width$} |"));
        }
    }
    lines.join("\n")
}

/// About three significant digits, with thousands separators.
pub(crate) fn number(value: f64) -> String {
    match value.abs() {
        0.001..0.1 => return format!("{value:.3}"),
        ..10.0 => return format!("{value:.2}"),
        10.0..100.0 => return format!("{value:.1}"),
        _ => {}
    }
    let digits = format!("{:.0}", value.abs());
    let mut text = String::from(if value < 0.0 { "-" } else { "" });
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_rounded_and_grouped() {
        for (value, expected) in [
            (0.0, "0.00"),
            (0.0521, "0.052"),
            (3.456, "3.46"),
            (42.16, "42.2"),
            (-198.4, "-198"),
            (1234567.0, "1,234,567"),
        ] {
            assert_eq!(number(value), expected);
        }
    }

    #[test]
    fn figures_are_paired_with_baselines_by_name() {
        let ours = vec![
            Figure::new("Creates", 6500.0, Unit::PerSecond),
            Figure::new("p99", 3.0, Unit::Milliseconds),
            Figure::new("List", 40.0, Unit::Milliseconds),
        ];
        let theirs =
            [Figure::new("p99", 1.0, Unit::Milliseconds), Figure::new("Creates", 2e3, Unit::PerSecond)];
        let expected = "\
| Measurement | Isopod  | Baseline    | Ratio |
| ----------- | ------- | ----------- | ----- |
| Creates     | 6,500/s | 2,000/s (k) | 3.25  |
| p99         | 3.00 ms | 1.00 ms (k) | 3.00  |
| List        | 40.0 ms |             |       |";
        assert_eq!(table(&compare(ours, "k", &theirs)), expected);
    }

    #[test]
    fn empty_columns_are_left_out() {
        let figure = Figure::new("Creates", 10.0, Unit::PerSecond).baseline("k", None);
        assert_eq!(
            table(&[figure]),
            "| Measurement | Isopod |\n| ----------- | ------ |\n| Creates     | 10.0/s |"
        );
    }
}
