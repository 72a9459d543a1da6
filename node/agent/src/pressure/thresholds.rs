//! Parses eviction thresholds in the syntax of the kubelet's `--eviction-hard`:
//! `memory.available<100Mi,nodefs.available<10%`.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use isopod_spec::quantity::Amount;

/// An eviction signal: a resource that can run low.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// Memory, in bytes.
    Memory,
    /// Free space in the data directory's file system, in bytes.
    Storage,
    /// Free inodes in that file system.
    Inodes,
    /// Processes and threads that can still be started.
    Processes,
}

/// The signal names. Images are stored in the data directory, so `imagefs` is the same as `nodefs`.
const NAMES: [(&str, Signal); 6] = [
    ("memory.available", Signal::Memory),
    ("nodefs.available", Signal::Storage),
    ("nodefs.inodesFree", Signal::Inodes),
    ("imagefs.available", Signal::Storage),
    ("imagefs.inodesFree", Signal::Inodes),
    ("pid.available", Signal::Processes),
];

impl Signal {
    /// The signal's name, preferring `nodefs` to `imagefs`.
    pub(crate) fn name(self) -> &'static str {
        NAMES.into_iter().find(|(_, signal)| *signal == self).map_or("", |(name, _)| name)
    }
}

/// The eviction thresholds. A signal that is not listed has none.
#[derive(Clone, Debug, PartialEq)]
pub struct Thresholds(Vec<Threshold>);

/// The minimum available amount for one signal.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Threshold {
    name: &'static str,
    pub(crate) signal: Signal,
    least: Minimum,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Minimum {
    Amount(Amount),
    /// A percentage of the capacity.
    Percent(f64),
}

/// Why parsing thresholds failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// A threshold has no `<`.
    #[error("invalid threshold {text:?}: expected a form like memory.available<100Mi")]
    Form {
        /// The invalid threshold.
        text: String,
    },
    /// The signal does not exist.
    #[error("unknown eviction signal {name:?}: expected one of {}", names().join(", "))]
    Signal {
        /// The name as written.
        name: String,
    },
    /// A signal is named twice.
    #[error("{name} has two thresholds")]
    Twice {
        /// The signal.
        name: &'static str,
    },
    /// The value is neither a quantity nor a percentage.
    #[error("invalid value {text:?}: expected a quantity like 100Mi or a percentage from 0% to 100%")]
    Amount {
        /// The value as written.
        text: String,
    },
}

fn names() -> Vec<&'static str> {
    NAMES.iter().map(|(name, _)| *name).collect()
}

impl Thresholds {
    /// The kubelet's defaults.
    pub fn of_kubelet() -> Self {
        "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%".parse().expect("written by hand")
    }

    /// The defaults for a workstation, whose disk may be nearly full of unrelated files. A percentage means little
    /// there, so pods run as long as they can write.
    pub fn of_a_workstation() -> Self {
        "memory.available<100Mi,nodefs.available<100Mi".parse().expect("written by hand")
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Threshold> {
        self.0.iter()
    }
}

impl Threshold {
    /// The minimum available amount for `capacity`.
    pub(crate) fn least(&self, capacity: u64) -> u64 {
        match self.least {
            Minimum::Amount(amount) => u64::try_from(amount.value()).unwrap_or(0),
            // Truncating a fraction of a byte is harmless.
            Minimum::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }
}

impl FromStr for Thresholds {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut all: Vec<Threshold> = Vec::new();
        for text in text.split(',').map(str::trim).filter(|text| !text.is_empty()) {
            let (name, least) =
                text.split_once('<').ok_or_else(|| ParseError::Form { text: text.to_owned() })?;
            let known = NAMES.into_iter().find(|(known, _)| *known == name.trim());
            let (name, signal) = known.ok_or_else(|| ParseError::Signal { name: name.trim().to_owned() })?;
            if all.iter().any(|before| before.name == name) {
                return Err(ParseError::Twice { name });
            }
            let least = least.trim();
            let least = read(least).ok_or_else(|| ParseError::Amount { text: least.to_owned() })?;
            all.push(Threshold { name, signal, least });
        }
        Ok(Self(all))
    }
}

fn read(text: &str) -> Option<Minimum> {
    match text.strip_suffix('%') {
        Some(percent) => {
            percent.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)).map(Minimum::Percent)
        }
        None => Amount::parse(text).ok().filter(|amount| !amount.is_negative()).map(Minimum::Amount),
    }
}

impl Display for Thresholds {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for (at, Threshold { name, least, .. }) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            match least {
                Minimum::Amount(amount) => write!(f, "{comma}{name}<{amount}")?,
                Minimum::Percent(percent) => write!(f, "{comma}{name}<{percent}%")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_read_as_the_kubelet_reads_them() {
        for (text, want) in [
            ("memory.available<100Mi", Ok(vec![(Signal::Memory, 100 << 20)])),
            (
                "nodefs.available<10%, pid.available<5",
                Ok(vec![(Signal::Storage, 100), (Signal::Processes, 5)]),
            ),
            (
                "imagefs.available<2.5%,nodefs.available<10%",
                Ok(vec![(Signal::Storage, 25), (Signal::Storage, 100)]),
            ),
            ("", Ok(vec![])),
            (
                "memory.available",
                Err("invalid threshold \"memory.available\": expected a form like memory.available<100Mi"),
            ),
            (
                "memory<1Gi",
                Err(
                    "unknown eviction signal \"memory\": expected one of memory.available, nodefs.available, \
                     nodefs.inodesFree, imagefs.available, imagefs.inodesFree, pid.available",
                ),
            ),
            ("pid.available<1,pid.available<2", Err("pid.available has two thresholds")),
            (
                "memory.available<101%",
                Err("invalid value \"101%\": expected a quantity like 100Mi or a percentage from 0% to 100%"),
            ),
            (
                "memory.available<-1",
                Err("invalid value \"-1\": expected a quantity like 100Mi or a percentage from 0% to 100%"),
            ),
        ] {
            let found: Result<Thresholds, _> = text.parse();
            let found = found.map(|all| {
                all.iter().map(|threshold| (threshold.signal, threshold.least(1000))).collect::<Vec<_>>()
            });
            assert_eq!(found.map_err(|error| error.to_string()), want.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn thresholds_are_shown_as_they_are_written() {
        let text = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%";
        assert_eq!(Thresholds::of_kubelet().to_string(), text);
    }
}
