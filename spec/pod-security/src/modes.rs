//! Levels, versions and modes, as a namespace's labels and the cluster's default select them.

use std::fmt;
use std::str::FromStr;

use isopod_spec::field_error::{FieldErrors, Path};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Precedes `enforce`, `audit` and `warn`, and the same with `-version`, in a namespace's labels.
pub const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";
/// Holds the cluster's default [`Modes`], on [`SYSTEM_NAMESPACE`], where members and nodes read it.
pub const DEFAULTS_ANNOTATION: &str = "isopod.dev/pod-security-defaults";
/// The namespace to which the cluster's default does not apply.
pub const SYSTEM_NAMESPACE: &str = "kube-system";

const MODES: [&str; 3] = ["enforce", "audit", "warn"];
const INVALID_LEVEL: &str = "must be one of privileged, baseline, restricted";
const INVALID_VERSION: &str = r#"must be "latest" or "v1.x""#;

/// A level, from the least to the most restrictive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Allows everything.
    #[default]
    Privileged,
    /// Forbids known ways to reach the node.
    Baseline,
    /// Also requires hardening.
    Restricted,
}

/// A level as one Kubernetes version defines it, written `baseline:latest` or `restricted:v1.30`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Standard {
    /// The level.
    pub level: Level,
    /// The minor version; `None` is the latest.
    pub version: Option<u32>,
}

/// What happens to a pod that violates each standard. Written `LEVEL` or `enforce=LEVEL,audit=LEVEL,warn=LEVEL`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Modes {
    /// It is rejected.
    pub enforce: Standard,
    /// Its audit event gets an annotation.
    pub audit: Standard,
    /// The client gets a warning.
    pub warn: Standard,
}

impl Standard {
    pub(crate) fn since(self, minor: u32) -> bool {
        self.version.is_none_or(|version| version >= minor)
    }
}

impl Modes {
    /// The modes of the namespace `name`. An invalid label, which an earlier release may have stored, fails closed.
    pub fn of(name: &str, namespace: &ObjectMeta, defaults: Modes) -> Modes {
        let defaults = if name == SYSTEM_NAMESPACE { Modes::default() } else { defaults };
        let read = |mode: &str, default: Standard, if_invalid: Level| Standard {
            level: label(namespace, mode, "")
                .map_or(default.level, |text| text.parse().unwrap_or(if_invalid)),
            version: label(namespace, mode, "-version")
                .map_or(default.version, |text| version(text).flatten()),
        };
        let enforce = read("enforce", defaults.enforce, Level::Restricted);
        let mut warn = read("warn", defaults.warn, Level::Privileged);
        // Otherwise the author of a Deployment would not learn that its pods will be rejected.
        if label(namespace, "warn", "").is_none() && enforce.level > warn.level {
            warn.level = enforce.level;
            if label(namespace, "warn", "-version").is_none() {
                warn.version = enforce.version;
            }
        }
        Modes { enforce, audit: read("audit", defaults.audit, Level::Privileged), warn }
    }

    /// The cluster's default, from the metadata of [`SYSTEM_NAMESPACE`].
    pub fn defaults(system: &ObjectMeta) -> Modes {
        let text = system.annotations.as_ref().and_then(|all| all.get(DEFAULTS_ANNOTATION));
        text.and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Whether pods must not reach the node or link-local addresses.
    pub fn is_confined(self) -> bool {
        self.enforce.level > Level::Privileged
    }
}

/// Checks the Pod Security labels of a namespace, and the annotation with the cluster's default.
pub fn validate_labels(namespace: &ObjectMeta, errors: &mut FieldErrors) {
    let metadata = Path::new("metadata");
    let mut invalid = |field: &str, key: &str, value: &str, detail: &str| {
        errors.invalid(&metadata.child(field).key(key), value, detail);
    };
    for mode in MODES {
        if let Some(text) = label(namespace, mode, "").filter(|text| text.parse::<Level>().is_err()) {
            invalid("labels", &format!("{LABEL_PREFIX}{mode}"), text, INVALID_LEVEL);
        }
        if let Some(text) = label(namespace, mode, "-version").filter(|text| version(text).is_none()) {
            invalid("labels", &format!("{LABEL_PREFIX}{mode}-version"), text, INVALID_VERSION);
        }
    }
    if let Some(text) = namespace.annotations.as_ref().and_then(|all| all.get(DEFAULTS_ANNOTATION))
        && let Err(detail) = text.parse::<Modes>()
    {
        invalid("annotations", DEFAULTS_ANNOTATION, text, &detail);
    }
}

fn label<'a>(namespace: &'a ObjectMeta, mode: &str, suffix: &str) -> Option<&'a str> {
    namespace.labels.as_ref()?.get(&format!("{LABEL_PREFIX}{mode}{suffix}")).map(String::as_str)
}

/// `None` if the text is invalid.
fn version(text: &str) -> Option<Option<u32>> {
    if text == "latest" {
        return Some(None);
    }
    let digits = text.strip_prefix("v1.")?;
    digits.parse::<u32>().ok().filter(|minor| minor.to_string() == digits).map(Some)
}

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Level, String> {
        match text {
            "privileged" => Ok(Level::Privileged),
            "baseline" => Ok(Level::Baseline),
            "restricted" => Ok(Level::Restricted),
            _ => Err(format!("the level {text:?} {INVALID_LEVEL}")),
        }
    }
}

impl FromStr for Standard {
    type Err = String;

    fn from_str(text: &str) -> Result<Standard, String> {
        let (level, written) = text.split_once(':').unwrap_or((text, "latest"));
        let version = version(written).ok_or_else(|| format!("the version {written:?} {INVALID_VERSION}"))?;
        Ok(Standard { level: level.parse()?, version })
    }
}

impl FromStr for Modes {
    type Err = String;

    fn from_str(text: &str) -> Result<Modes, String> {
        let mut modes = Modes::default();
        for entry in text.split(',').map(str::trim) {
            let (mode, standard) = entry.split_once('=').unwrap_or(("enforce", entry));
            let field = match mode {
                "enforce" => &mut modes.enforce,
                "audit" => &mut modes.audit,
                "warn" => &mut modes.warn,
                _ => return Err(format!("the mode {mode:?} must be one of enforce, audit, warn")),
            };
            *field = standard.parse()?;
        }
        Ok(modes)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        })
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Some(minor) => write!(f, "{}:v1.{minor}", self.level),
            None => write!(f, "{}:latest", self.level),
        }
    }
}

impl fmt::Display for Modes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "enforce={},audit={},warn={}", self.enforce, self.audit, self.warn)
    }
}
