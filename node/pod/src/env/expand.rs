//! Expands `$(NAME)` in values, commands and arguments. `$$` is a dollar sign, and unknown names stay as written.

use k8s_openapi::api::core::v1::Pod;

use super::EnvError;

/// The size limit of one container's variables, and of its command line: twice Linux's limit for starting a program.
/// Values that reference each other can grow exponentially in the node's memory.
pub(super) const BYTES_MAX: usize = 4 << 20;

/// The same limit for a whole pod, divided equally among its containers.
pub(super) const POD_BYTES_MAX: usize = 16 << 20;

/// The approximate memory overhead of a variable, in addition to its name and value.
const VARIABLE_BYTES: usize = 64;

/// The remaining part of [`BYTES_MAX`].
pub struct SizeBudget(usize);

impl SizeBudget {
    /// The budget of one container of `pod`.
    pub fn of(pod: &Pod) -> SizeBudget {
        let containers = pod.spec.as_ref().map_or(0, |spec| {
            spec.containers.len()
                + spec.init_containers.as_ref().map_or(0, Vec::len)
                + spec.ephemeral_containers.as_ref().map_or(0, Vec::len)
        });
        SizeBudget(BYTES_MAX.min(POD_BYTES_MAX / containers.max(1)))
    }

    /// The budget of a path: Linux's `PATH_MAX`.
    pub fn of_path() -> SizeBudget {
        SizeBudget(4096)
    }

    pub(super) fn take(&mut self, text: &str) -> Result<(), EnvError> {
        self.take_bytes(text.len())
    }

    /// Charges for a variable made of these parts, including its fixed overhead.
    pub(super) fn take_variable(&mut self, parts: &[&str]) -> Result<(), EnvError> {
        self.take_bytes(VARIABLE_BYTES + parts.iter().map(|part| part.len()).sum::<usize>())
    }

    fn take_bytes(&mut self, bytes: usize) -> Result<(), EnvError> {
        self.0 = self.0.checked_sub(bytes).ok_or(EnvError::TooLarge)?;
        Ok(())
    }
}

/// Replaces the references that `known` resolves, and charges the inserted text to `room`.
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
