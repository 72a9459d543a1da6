//! Expands `{{ name }}` templates over an application's variables.

/// Maximum length of an expanded template.
const MAX_BYTES: usize = 1 << 20;

/// Why a template has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It names a variable that has no value.
    #[error("the variable {0:?} is not defined")]
    Undefined(String),
    /// A `{{` has no `}}`.
    #[error("a template has \"{{{{\" without \"}}}}\"")]
    Unclosed,
    /// The result is too long.
    #[error("a template expands to more than {MAX_BYTES} bytes")]
    TooLong,
}

/// The environment variable that sets an application's variable.
pub fn environment_name(name: &str) -> String {
    format!("SPIN_VARIABLE_{}", name.to_ascii_uppercase())
}

/// Replaces each `{{ name }}` by its value. Values are not expanded again.
pub fn expand(template: &str, value_of: impl Fn(&str) -> Option<String>) -> Result<String, Error> {
    let (mut text, mut rest) = (String::new(), template);
    while let Some((before, after)) = rest.split_once("{{") {
        let (name, after) = after.split_once("}}").ok_or(Error::Unclosed)?;
        text.push_str(before);
        text.push_str(&value_of(name.trim()).ok_or_else(|| Error::Undefined(name.trim().to_owned()))?);
        if text.len() > MAX_BYTES {
            return Err(Error::TooLong);
        }
        rest = after;
    }
    Ok(text + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_are_expanded_once() {
        let value_of = |name: &str| (name == "a").then(|| "{{ a }}".repeat(2));
        assert_eq!(expand("x{{ a }}y", value_of).unwrap(), "x{{ a }}{{ a }}y");
        assert_eq!(expand("{{b}}", value_of), Err(Error::Undefined("b".into())));
        assert_eq!(expand("{{ a", value_of), Err(Error::Unclosed));
        assert_eq!(expand(&"{{a}}".repeat(100_000), value_of), Err(Error::TooLong));
    }
}
