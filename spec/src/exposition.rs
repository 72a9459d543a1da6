//! The two metrics formats of members and nodes: OpenMetrics, and Prometheus' text format 0.0.4.
//!
//! The encoder writes OpenMetrics. Sample lines are the same in both; the lines with a family's name and type differ.

/// Whether the `Accept` header asks for OpenMetrics.
pub fn is_open_metrics(accept: &str) -> bool {
    accept.contains("application/openmetrics-text")
}

/// Converts OpenMetrics `text` to the format that the `Accept` header requests. Returns the media type and the body.
pub fn as_accepted(text: String, accept: &str) -> (&'static str, String) {
    if is_open_metrics(accept) {
        return ("application/openmetrics-text; version=1.0.0; charset=utf-8", text);
    }
    let mut older = String::with_capacity(text.len());
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        // The encoder writes a family's HELP line before its TYPE line.
        let help = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' '));
        match help.zip(lines.peek().and_then(|next| older_type(next))) {
            Some(((name, help), (suffix, kind))) => {
                older.extend(["# HELP ", name, suffix, " ", help, "\n"]);
                older.extend(["# TYPE ", name, suffix, " ", kind, "\n"]);
                lines.next();
            }
            None => older.extend([line, "\n"]),
        }
    }
    ("text/plain; version=0.0.4; charset=utf-8", older)
}

/// The name suffix and the type in format 0.0.4, which names a family like its samples and has fewer types.
fn older_type(line: &str) -> Option<(&'static str, &'static str)> {
    match line.strip_prefix("# TYPE ")?.split_once(' ')?.1 {
        "counter" => Some(("_total", "counter")),
        "info" => Some(("_info", "gauge")),
        "unknown" => Some(("", "untyped")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_named_as_the_accepted_format_wants() {
        let family = |name, kind, sample| format!("# HELP {name} So.\n# TYPE {name} {kind}\n{sample} 1\n");
        for (kind, sample, older_kind) in [
            ("counter", "a_total", "counter"),
            ("info", "a_info", "gauge"),
            ("unknown", "a", "untyped"),
            ("gauge", "a", "gauge"),
        ] {
            let text = family("a", kind, sample);
            assert_eq!(as_accepted(text.clone(), "*/*").1, family(sample, older_kind, sample));
            assert_eq!(as_accepted(text.clone(), "application/openmetrics-text;version=1.0.0").1, text);
        }
    }
}
