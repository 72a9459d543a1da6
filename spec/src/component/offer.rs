//! The interfaces that nodes provide to components. This is the only list; the node's linker is tested against it.

/// The version of WASI 0.2 that is offered.
pub const WASI_VERSION: &str = "0.2.12";
/// The version of WASI 0.3 that is offered.
pub const WASI3_VERSION: &str = "0.3.0";

/// Interfaces of one version. Components built for an older patch version run as well.
pub struct Offer {
    /// The version number.
    pub version: &'static str,
    /// Interface names, without versions.
    pub interfaces: &'static [&'static str],
}

/// The version that WASI 0.2's release candidate of 18 October 2023 is linked as. See [`release_alias`].
pub const CANDIDATE_2023_10_18: &str = "0.2.20231018";
/// The same for that of 10 November 2023.
pub const CANDIDATE_2023_11_10: &str = "0.2.20231110";
/// The same for that of 5 December 2023.
pub const CANDIDATE_2023_12_05: &str = "0.2.20231205";

/// The release candidates that are linked to a release. Each has a patch number of its own, because one component may
/// import an interface in several versions.
const CANDIDATES: [(&str, &str); 4] = [
    ("0.2.0-rc-2023-10-18", CANDIDATE_2023_10_18),
    ("0.2.0-rc-2023-11-10", CANDIDATE_2023_11_10),
    ("0.2.0-rc-2023-12-05", CANDIDATE_2023_12_05),
    ("0.3.0-rc-2026-03-15", "0.3.20260315"),
];

/// The name under which an interface of a supported release candidate of WASI is linked.
pub fn release_alias(name: &str) -> Option<String> {
    let (interface, version) = name.split_once('@')?;
    let (_, alias) = CANDIDATES.iter().find(|(candidate, _)| *candidate == version)?;
    // Sockets were redesigned after the first candidate.
    let is_redesigned = *alias == CANDIDATE_2023_10_18 && interface.starts_with("wasi:sockets/");
    (interface.starts_with("wasi:") && !is_redesigned).then(|| format!("{interface}@{alias}"))
}

/// The interfaces that a component may import.
pub const OFFERS: &[Offer] = &[
    Offer {
        version: WASI_VERSION,
        interfaces: &[
            "wasi:cli/environment",
            "wasi:cli/exit",
            "wasi:cli/stderr",
            "wasi:cli/stdin",
            "wasi:cli/stdout",
            "wasi:cli/terminal-input",
            "wasi:cli/terminal-output",
            "wasi:cli/terminal-stderr",
            "wasi:cli/terminal-stdin",
            "wasi:cli/terminal-stdout",
            "wasi:clocks/monotonic-clock",
            "wasi:clocks/wall-clock",
            "wasi:filesystem/preopens",
            "wasi:filesystem/types",
            "wasi:http/outgoing-handler",
            "wasi:http/types",
            "wasi:io/error",
            "wasi:io/poll",
            "wasi:io/streams",
            "wasi:random/insecure",
            "wasi:random/insecure-seed",
            "wasi:random/random",
            "wasi:sockets/instance-network",
            "wasi:sockets/ip-name-lookup",
            "wasi:sockets/network",
            "wasi:sockets/tcp",
            "wasi:sockets/tcp-create-socket",
            "wasi:sockets/udp",
            "wasi:sockets/udp-create-socket",
        ],
    },
    Offer {
        version: WASI3_VERSION,
        interfaces: &[
            "wasi:cli/environment",
            "wasi:cli/exit",
            "wasi:cli/stderr",
            "wasi:cli/stdin",
            "wasi:cli/stdout",
            "wasi:cli/terminal-input",
            "wasi:cli/terminal-output",
            "wasi:cli/terminal-stderr",
            "wasi:cli/terminal-stdin",
            "wasi:cli/terminal-stdout",
            "wasi:cli/types",
            "wasi:clocks/monotonic-clock",
            "wasi:clocks/system-clock",
            "wasi:clocks/types",
            "wasi:filesystem/preopens",
            "wasi:filesystem/types",
            "wasi:http/client",
            "wasi:http/types",
            "wasi:random/insecure",
            "wasi:random/insecure-seed",
            "wasi:random/random",
            "wasi:sockets/ip-name-lookup",
            "wasi:sockets/types",
        ],
    },
    Offer { version: "0.2.0-rc.1", interfaces: &["wasi:config/store"] },
    Offer {
        version: "0.2.0-draft",
        interfaces: &[
            "wasi:blobstore/blobstore",
            "wasi:blobstore/container",
            "wasi:blobstore/types",
            "wasi:config/runtime",
            "wasi:config/store",
            "wasi:keyvalue/atomics",
            "wasi:keyvalue/batch",
            "wasi:keyvalue/store",
        ],
    },
    Offer {
        version: "0.2.0-draft2",
        interfaces: &["wasi:keyvalue/atomics", "wasi:keyvalue/batch", "wasi:keyvalue/store"],
    },
    Offer { version: "0.2.0-draft-2024-09-27", interfaces: &["wasi:config/store"] },
    Offer { version: "0.1.0-draft", interfaces: &["wasi:logging/logging"] },
    Offer {
        version: "2.0.0",
        interfaces: &[
            "fermyon:spin/key-value",
            "fermyon:spin/postgres",
            "fermyon:spin/rdbms-types",
            "fermyon:spin/redis",
            "fermyon:spin/sqlite",
            "fermyon:spin/variables",
        ],
    },
    Offer {
        version: "3.0.0",
        interfaces: &[
            "spin:key-value/key-value",
            "spin:postgres/postgres",
            "spin:redis/redis",
            "spin:variables/variables",
        ],
    },
    Offer { version: "3.1.0", interfaces: &["spin:sqlite/sqlite"] },
    Offer { version: "4.2.0", interfaces: &["spin:postgres/postgres"] },
];

/// The Node annotation that lists the node's interfaces, in the format of [`offered`].
pub const OFFERED: &str = "isopod.dev/interfaces";

/// The interfaces of nodes of this version, as comma-separated `interface@version`.
pub fn offered() -> String {
    let named =
        |offer: &'static Offer| offer.interfaces.iter().map(|name| format!("{name}@{}", offer.version));
    OFFERS.iter().flat_map(named).collect::<Vec<_>>().join(",")
}

/// Whether a node of any version that advertises `offered` can satisfy an import of this name.
pub fn is_among(import: &str, offered: &str) -> bool {
    let alias = release_alias(import);
    let import = alias.as_deref().unwrap_or(import);
    let (interface, wanted) = import.split_once('@').unwrap_or((import, ""));
    let mut versions = offered.split(',').filter_map(|one| one.strip_prefix(interface)?.strip_prefix('@'));
    versions.any(|version| compatible(wanted, version))
}

/// Whether an import of this name can be satisfied.
pub fn is_offered(import: &str) -> bool {
    find(import).is_ok()
}

/// Checks that an import can be satisfied. The error holds the closest offered interface, if any.
pub(super) fn find(import: &str) -> Result<(), Option<String>> {
    let alias = release_alias(import);
    let import = alias.as_deref().unwrap_or(import);
    let (interface, version) = import.split_once('@').unwrap_or((import, ""));
    let named = |offer: &&Offer| offer.interfaces.contains(&interface);
    if OFFERS.iter().filter(named).any(|offer| compatible(version, offer.version)) {
        return Ok(());
    }
    // Suggest another version of the interface, or a similar name in the same package (a typo or an older name).
    let close = |offer: &&Offer| line(offer.version) == line(version);
    let same = OFFERS.iter().filter(named).find(close).or_else(|| OFFERS.iter().find(named));
    let nearest = same.map(|offer| (interface, offer.version)).or_else(|| {
        OFFERS
            .iter()
            .filter(close)
            .chain(OFFERS)
            .find_map(|offer| Some((like(offer, interface)?, offer.version)))
    });
    Err(nearest.map(|(interface, version)| format!("{interface}@{version}")))
}

/// Releases are compatible if they share the major version and, before 1.0, the minor one. Pre-releases must match
/// exactly.
fn compatible(wanted: &str, offered: &str) -> bool {
    let is_release = |version: &str| version.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    wanted == offered
        || (is_release(wanted)
            && is_release(offered)
            && line(wanted) == line(offered)
            && wanted.matches('.').count() == 2)
}

/// The part of a version that compatible releases share: the first number, and before 1.0 also the second.
fn line(version: &str) -> &str {
    match version.match_indices('.').nth(version.starts_with("0.").into()) {
        Some((end, _)) => &version[..end],
        None => version,
    }
}

fn like(offer: &Offer, interface: &str) -> Option<&'static str> {
    let (package, name) = interface.split_once('/')?;
    let mut names = offer.interfaces.iter().filter_map(|offered| Some((*offered, offered.split_once('/')?)));
    let found =
        names.find(|(_, (p, offered))| *p == package && (offered.contains(name) || name.contains(offered)));
    found.map(|(interface, _)| interface)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imports_are_found_by_name_and_compatible_version() {
        let near = |name: &str| Err(Some(name.to_owned()));
        let cases = [
            ("wasi:http/types@0.2.0", Ok(())),
            ("wasi:http/types@0.2.12", Ok(())),
            ("wasi:http/types@0.2.99", Ok(())),
            ("wasi:http/types@0.3.0", Ok(())),
            ("wasi:http/types@0.3.1", Ok(())),
            ("wasi:http/types@0.4.0", near("wasi:http/types@0.2.12")),
            ("wasi:http/types@0.3.0-rc-2025-09-16", near("wasi:http/types@0.3.0")),
            ("wasi:http/types@0.2.0-rc-2023-12-05", Ok(())),
            ("wasi:http/types@0.3.0-rc-2026-03-15", Ok(())),
            ("wasi:sockets/tcp@0.2.0-rc-2023-10-18", near("wasi:sockets/tcp@0.2.12")),
            ("wasi:http/types", near("wasi:http/types@0.2.12")),
            ("wasi:http/handler@0.3.0", near("wasi:http/outgoing-handler@0.2.12")),
            ("wasi:clocks/wall-clock@0.3.0", near("wasi:clocks/wall-clock@0.2.12")),
            ("wasi:config/store@0.2.0-rc.1", Ok(())),
            ("wasi:config/store@0.2.0-draft", Ok(())),
            ("wasi:keyvalue/store@0.2.0-draft3", near("wasi:keyvalue/store@0.2.0-draft")),
            ("spin:postgres/postgres@4.0.0", Ok(())),
            ("spin:sqlite/sqlite@4.0.0", near("spin:sqlite/sqlite@3.1.0")),
            ("wasi:messaging/producer@0.2.0-draft", Err(None)),
            ("my-host-function", Err(None)),
        ];
        for (import, expected) in cases {
            assert_eq!(find(import), expected, "{import}");
            assert_eq!(is_among(import, &offered()), expected.is_ok(), "{import}");
        }
    }
}
