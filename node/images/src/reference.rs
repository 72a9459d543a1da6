//! Parses `image:` into registry, repository, tag and digest.

use crate::ImageError;

const DOCKER_HUB: &str = "docker.io";
/// Maximum lengths of a repository name and a tag, in bytes.
const REPOSITORY_MAX: usize = 255;
const TAG_MAX: usize = 128;
const INVALID: &str = "invalid reference format";
const INVALID_DIGEST: &str = "invalid checksum digest format";

/// An image's name. It has a tag, a digest or both.
#[derive(Clone, Debug)]
pub(crate) struct Reference {
    pub(crate) registry: String,
    pub(crate) repository: String,
    pub(crate) tag: Option<String>,
    pub(crate) digest: Option<String>,
}

impl Reference {
    /// The host that serves the registry's API.
    pub(crate) fn api_host(&self) -> &str {
        if self.registry == DOCKER_HUB { "index.docker.io" } else { &self.registry }
    }

    /// The name of the manifest in the registry's API.
    pub(crate) fn manifest_name(&self) -> &str {
        self.digest.as_deref().or(self.tag.as_deref()).unwrap_or("latest")
    }

    /// Another manifest of the same repository.
    pub(crate) fn with_digest(&self, digest: String) -> Reference {
        Reference { tag: None, digest: Some(digest), ..self.clone() }
    }
}

/// Parses a reference as Docker and Kubernetes read it: without a host it is Docker Hub's, without a tag `latest`.
pub(crate) fn parse(image: &str) -> Result<Reference, ImageError> {
    read(image).map_err(|error| ImageError::InvalidName { image: image.to_owned(), reason: error.to_owned() })
}

fn read(image: &str) -> Result<Reference, &'static str> {
    let (name, digest) = image.split_once('@').map_or((image, None), |(name, digest)| (name, Some(digest)));
    let (name, tag) = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (name, None),
    };
    let (registry, repository) = match name.split_once('/') {
        Some(("index.docker.io", path)) => (DOCKER_HUB, path),
        Some((host, _)) if host.contains(['.', ':']) && !is_host(host) => {
            return Err(INVALID);
        }
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => (DOCKER_HUB, name),
    };
    if image.is_empty() {
        return Err("repository name must have at least one component");
    }
    if !repository.split('/').all(is_path_part) || !tag.is_none_or(is_tag) {
        return Err(INVALID);
    }
    if repository.contains(|c: char| c.is_ascii_uppercase()) {
        return Err("repository name must be lowercase");
    }
    let is_official = registry == DOCKER_HUB && !repository.contains('/');
    let repository = format!("{}{repository}", if is_official { "library/" } else { "" });
    if repository.len() > REPOSITORY_MAX {
        return Err("repository name must not be more than 255 characters");
    }
    let tag = tag.or(digest.is_none().then_some("latest")).map(str::to_owned);
    Ok(Reference { registry: registry.to_owned(), repository, tag, digest: digest.map(checked).transpose()? })
}

/// Whether the text is a host, alone or with the first components of a repository.
pub(crate) fn is_host_and_prefix(text: &str) -> bool {
    let mut parts = text.split('/');
    parts.next().is_some_and(is_host) && parts.all(is_path_part)
}

pub(crate) fn is_host(host: &str) -> bool {
    let (name, port) = host.split_once(':').unwrap_or((host, "0"));
    let is_label = |label| is_joined(label, |between| between.bytes().all(|byte| byte == b'-'));
    name.split('.').all(is_label) && !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_path_part(part: &str) -> bool {
    is_joined(part, |between| matches!(between, "." | "_" | "__") || between.bytes().all(|byte| byte == b'-'))
}

/// Whether the text starts and ends with a letter or digit, and `may_join` accepts every separator in between.
fn is_joined(text: &str, may_join: impl Fn(&str) -> bool) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    text.starts_with(is_plain) && text.ends_with(is_plain) && text.split(is_plain).all(may_join)
}

fn is_tag(tag: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    tag.len() <= TAG_MAX && tag.starts_with(is_word) && tag.chars().all(|c| is_word(c) || ".-".contains(c))
}

fn checked(digest: &str) -> Result<String, &'static str> {
    let (algorithm, hex) = digest.split_once(':').ok_or(INVALID_DIGEST)?;
    let digits = match algorithm {
        "sha256" => 64,
        "sha384" => 96,
        "sha512" => 128,
        _ => return Err("unsupported digest algorithm"),
    };
    if !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(INVALID_DIGEST);
    }
    if hex.len() == digits { Ok(digest.to_owned()) } else { Err("invalid checksum digest length") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PullPolicy;

    #[test]
    fn references_read_as_docker_reads_them() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for (image, registry, repository, tag) in [
            ("nginx", "docker.io", "library/nginx", Some("latest")),
            ("registry.local/app:v1", "registry.local", "app", Some("v1")),
            ("registry.local/team/app", "registry.local", "team/app", Some("latest")),
            ("localhost:5000/a/b:c", "localhost:5000", "a/b", Some("c")),
            (&format!("ghcr.io/x/y@{digest}"), "ghcr.io", "x/y", None),
        ] {
            let parsed = parse(image).unwrap();
            assert_eq!(
                (&*parsed.registry, &*parsed.repository, parsed.tag.as_deref()),
                (registry, repository, tag),
                "{image}"
            );
        }
    }

    #[test]
    fn what_is_no_reference_is_refused_by_name() {
        for image in
            ["", "UPPER/case", "a b", "x:y:z", "registry.local/app@sha256:short", "http://registry.local/app"]
        {
            let error = parse(image).unwrap_err().to_string();
            assert!(error.starts_with(&format!("couldn't parse image name {image:?}: ")), "{error}");
        }
    }

    #[test]
    fn short_references_follow_the_grammar_of_the_distribution_project() {
        let digest = format!("@sha256:{}", "a".repeat(64));
        let (tag, path) = (format!(":{}", "t".repeat(TAG_MAX)), "p".repeat(REPOSITORY_MAX));
        let words = ["localhost", "docker.io/", "index.docker.io/", &digest, &tag, &path];
        let pieces = [&["", "a", "B", "5", ".", "-", "_", ":", "/", "@"][..], &words].concat();
        // The grammar of the distribution project, which Docker and Kubernetes use.
        let (label, part) = ("[a-zA-Z0-9]+(-+[a-zA-Z0-9]+)*", "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*");
        let host = format!(r"(localhost|{label}(\.{label})+|{label}(\.{label})*:[0-9]+)");
        let suffix = r"(:(?<tag>[[:word:]][[:word:].-]{0,127}))?(@sha256:a{64})?";
        let grammar = regex::Regex::new(&format!("^({host}/)?(?<path>{part}(/{part})*){suffix}$")).unwrap();
        for number in 0..pieces.len().pow(4) {
            let piece = |place| pieces[number / pieces.len().pow(place) % pieces.len()];
            let image: String = (0..4).map(piece).collect();
            let first = image.split_once('/').map_or("", |(first, _)| first);
            let is_host_invalid = first.contains('_') && first.contains('.');
            match (read(&image), grammar.captures(&image).filter(|_| !is_host_invalid)) {
                (Ok(parsed), Some(found)) => {
                    assert!(parsed.repository.ends_with(&found["path"]), "{image}");
                    assert!(
                        found.name("tag").is_none_or(|tag| parsed.tag.unwrap() == tag.as_str()),
                        "{image}"
                    );
                }
                (Err(_), found) => {
                    assert!(found.is_none_or(|found| found["path"].len() >= REPOSITORY_MAX), "{image}")
                }
                (Ok(parsed), None) => panic!("{image} was read as {parsed:?}"),
            }
        }
        assert!(read("app:größe").is_err());
    }

    #[test]
    fn the_policy_defaults_by_the_tag() {
        let digest = format!("registry.local/a@sha256:{}", "a".repeat(64));
        for (declared, image, want) in [
            (None, "registry.local/a", PullPolicy::Always),
            (None, "registry.local/a:latest", PullPolicy::Always),
            (None, "registry.local/a:v1", PullPolicy::IfNotPresent),
            (None, &digest, PullPolicy::IfNotPresent),
            (Some("Never"), "registry.local/a", PullPolicy::Never),
            (Some("Always"), "registry.local/a:v1", PullPolicy::Always),
            (Some("IfNotPresent"), "registry.local/a:latest", PullPolicy::IfNotPresent),
        ] {
            assert_eq!(PullPolicy::of(declared, image), want, "{declared:?} {image}");
        }
    }
}
