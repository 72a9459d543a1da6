//! The allowed values of Kubernetes' enum fields, which `kubectl explain` shows.

use std::collections::HashMap;

/// Lines of enum values, each followed by the fields that use them.
static TEXT: &str = include_str!("words.txt");

/// The lines of enum values, keyed by type and field separated by a space.
pub(super) struct Words(HashMap<&'static str, &'static str>);

impl Words {
    /// Indexes the values. Meant to live only while a document is built.
    pub(super) fn read() -> Words {
        let (mut lists, mut words) = (HashMap::new(), "");
        for line in TEXT.lines().filter(|line| !line.starts_with('#')) {
            match line.strip_prefix(' ') {
                Some(field) => {
                    lists.insert(field, words);
                }
                None => words = line,
            }
        }
        Words(lists)
    }

    /// The allowed values of a type's field, if it is an enum.
    pub(super) fn of(&self, message: &str, field: &str) -> Option<Vec<&str>> {
        let words = self.0.get(format!("{message} {field}").as_str())?;
        Some(words.split(", ").collect())
    }
}
