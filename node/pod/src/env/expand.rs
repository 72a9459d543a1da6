//! Expands `$(NAME)` in values, commands and arguments. `$$` is a dollar sign, and unknown names stay as written.

use k8s_openapi::api::core::v1::Pod;

use super::EnvError;

/// Bytes of one container's variables, and of its command line: twice what Linux starts a program with. Values that name each other
/// multiply, and they do so in the node's memory.
pub(super) const BYTES_MAX: usize = 4 << 20;

/// Of the same in all containers of a pod, each of which has an equal part.
pub(super) const POD_BYTES_MAX: usize = 16 << 20;

/// What a variable takes in memory beside its name and value, about.
const VARIABLE_BYTES: usize = 64;

/// What is left of [`BYTES_MAX`].
pub struct SizeBudget(usize);

impl SizeBudget {
    /// For one container of `pod`.
    pub fn of(pod: &Pod) -> SizeBudget {
        let containers = pod.spec.as_ref().map_or(0, |spec| {
            spec.containers.len()
                + spec.init_containers.as_ref().map_or(0, Vec::len)
                + spec.ephemeral_containers.as_ref().map_or(0, Vec::len)
        });
        SizeBudget(BYTES_MAX.min(POD_BYTES_MAX / containers.max(1)))
    }

    /// For a path, which Linux takes no longer.
    pub fn of_path() -> SizeBudget {
        SizeBudget(4096)
    }

    pub(super) fn take(&mut self, text: &str) -> Result<(), EnvError> {
        self.take_bytes(text.len())
    }

    /// For a variable that is made of these, and costs something however short they are.
    pub(super) fn take_variable(&mut self, parts: &[&str]) -> Result<(), EnvError> {
        self.take_bytes(VARIABLE_BYTES + parts.iter().map(|part| part.len()).sum::<usize>())
    }

    fn take_bytes(&mut self, bytes: usize) -> Result<(), EnvError> {
        self.0 = self.0.checked_sub(bytes).ok_or(EnvError::TooLarge)?;
        Ok(())
    }
}

/// Replaces what `known` knows; what is put in is taken from `room`.
pub fn expand<'a>(
    text: &str,
    room: &mut SizeBudget,
    known: impl Fn(&str) -> Option<&'a str>,
) -> Result<String, EnvError> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            out.push('$');
            rest = after;
        } else if let Some((name, after)) = rest.strip_prefix('(').and_then(|inner| inner.split_once(')')) {
            match known(name) {
                Some(value) => {
                    room.take(value)?;
                    out.push_str(value);
                }
                None => {
                    out.push_str("$(");
                    out.push_str(name);
                    out.push(')');
                }
            }
            rest = after;
        } else {
            out.push('$');
        }
    }
    out.push_str(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_as_upstream_does() {
        let known = |name: &str| match name {
            "A" => Some("a"),
            "B" => Some("$(A)"),
            _ => None,
        };
        for (text, want) in [
            ("", ""),
            ("plain", "plain"),
            ("$(A)", "a"),
            ("x$(A)y$(A)", "xaya"),
            ("$(B)", "$(A)"),
            ("$(C)", "$(C)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$a"),
            ("$A ${A} $", "$A ${A} $"),
            ("$(A", "$(A"),
            ("é$(A)é", "éaé"),
        ] {
            assert_eq!(expand(text, &mut SizeBudget::of(&Pod::default()), known).unwrap(), want, "{text}");
        }
        assert_eq!(expand("$(B)$(B)", &mut SizeBudget(7), known), Err(EnvError::TooLarge));
    }
}
