//! Content negotiation: `Accept` and `Content-Type`.
//!
//! Objects are returned as JSON, either whole, as a Table or as metadata only. Discovery has an aggregated form.
//! Complete responses in the plain form are also available as YAML.

/// The representation of objects in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Form {
    /// Whole objects.
    Object,
    /// `as=Table`
    Table(Meta),
    /// `as=PartialObjectMetadata` and `…List`
    Partial(Meta),
    /// Replaces `Partial` for nodes: only the object's identity. Annotations written by `kubectl apply` may contain a
    /// whole Secret.
    Names(Meta),
}

/// The requested version of `meta.k8s.io`. The versions differ in name only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Meta {
    /// `v=v1`
    V1,
    /// `v=v1beta1`
    V1Beta1,
}

impl Meta {
    /// The `apiVersion` of responses.
    pub(crate) fn api_version(self) -> &'static str {
        match self {
            Meta::V1 => "meta.k8s.io/v1",
            Meta::V1Beta1 => "meta.k8s.io/v1beta1",
        }
    }
}

/// How much of each object is included in a Table row (`includeObject`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum IncludeObject {
    /// Nothing.
    None,
    /// Its metadata: the default.
    Metadata,
    /// The whole object.
    Object,
}

/// Form of `/api` and `/apis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiscoveryForm {
    /// `APIVersions` and `APIGroupList`, with a request for each group version to follow.
    Plain,
    /// Everything in one `APIGroupDiscoveryList`.
    Aggregated,
}

/// The media type of a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MediaType {
    /// `application/json`
    Json,
    /// `application/yaml`
    Yaml,
    /// `application/vnd.kubernetes.protobuf`
    Protobuf,
}

/// Supported media types of responses, as listed in a 406 response.
pub(crate) const RESPONSE_TYPES: [&str; 2] = ["application/json", "application/yaml"];

/// Maximum number of `Accept` entries that are parsed.
const RANGES_MAX: usize = 32;

/// One entry of an `Accept` header.
#[derive(Debug)]
struct Range<'a> {
    media: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl<'a> Range<'a> {
    fn parse(entry: &'a str) -> Range<'a> {
        let mut parts = entry.split(';').map(str::trim);
        let media = parts.next().unwrap_or_default();
        let mut quality = 1.0;
        let mut parameters = Vec::new();
        for (name, value) in parts.filter_map(|part| part.split_once('=')) {
            match name.trim() {
                "q" => quality = value.trim().parse().unwrap_or(0.0),
                name => parameters.push((name, value.trim().trim_matches('"'))),
            }
        }
        Range { media, parameters, quality }
    }

    fn parameter(&self, name: &str) -> &str {
        self.parameters.iter().find(|(own, _)| *own == name).map_or("", |(_, value)| value)
    }

    fn takes_json(&self) -> bool {
        matches!(self.media, "application/json" | "application/*" | "*/*")
    }

    fn takes_yaml(&self) -> bool {
        self.media == "application/yaml" && self.parameter("as").is_empty()
    }

    /// The object form that this entry requests; `None` if it is unsupported.
    fn form(&self) -> Option<Form> {
        if !self.takes_json() {
            return None;
        }
        let meta = match (self.parameter("g"), self.parameter("v")) {
            ("meta.k8s.io", "v1") => Some(Meta::V1),
            ("meta.k8s.io", "v1beta1") => Some(Meta::V1Beta1),
            _ => None,
        };
        match self.parameter("as") {
            "" => Some(Form::Object),
            "Table" => meta.map(Form::Table),
            "PartialObjectMetadata" | "PartialObjectMetadataList" => meta.map(Form::Partial),
            _ => None,
        }
    }

    fn discovery_form(&self) -> Option<DiscoveryForm> {
        if self.takes_yaml() {
            return Some(DiscoveryForm::Plain);
        }
        if !self.takes_json() {
            return None;
        }
        match (self.parameter("as"), self.parameter("g"), self.parameter("v")) {
            ("", _, _) => Some(DiscoveryForm::Plain),
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2") => Some(DiscoveryForm::Aggregated),
            _ => None,
        }
    }
}

/// Entries by descending quality; ties keep the client's order.
fn ranges(accept: &str) -> Vec<Range<'_>> {
    let mut ranges: Vec<Range<'_>> = accept
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
        .take(RANGES_MAX)
        .map(Range::parse)
        .filter(|range| range.quality > 0.0)
        .collect();
    ranges.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    ranges
}

fn first<T>(accept: Option<&str>, default: T, pick: impl Fn(&Range<'_>) -> Option<T>) -> Option<T> {
    match accept.map(str::trim).filter(|accept| !accept.is_empty()) {
        None => Some(default),
        Some(accept) => ranges(accept).iter().find_map(pick),
    }
}

/// The form of objects in the response; `None` if the client accepts no supported form (406).
pub(crate) fn object_form(accept: Option<&str>) -> Option<Form> {
    first(accept, Form::Object, |range| range.takes_yaml().then_some(Form::Object).or_else(|| range.form()))
}

/// Whether the client accepts whole objects, the only form of objects that are not stored.
pub(crate) fn takes_objects(accept: Option<&str>) -> bool {
    let whole = |range: &Range<'_>| range.takes_yaml() || range.form() == Some(Form::Object);
    first(accept, (), |range| whole(range).then_some(())).is_some()
}

/// The form of watch events; `None` means 406. Events are line-delimited, which rules out YAML.
pub(crate) fn event_form(accept: Option<&str>) -> Option<Form> {
    first(accept, Form::Object, |range| range.form())
}

/// Whether YAML is the client's most preferred supported type.
pub(crate) fn prefers_yaml(accept: Option<&str>) -> bool {
    // Fast path: this runs for every request, and most clients never mention YAML.
    accept.is_some_and(|accept| accept.contains("yaml"))
        && first(accept, false, |range| {
            let json = || range.form().is_some() || range.discovery_form().is_some();
            if range.takes_yaml() { Some(true) } else { json().then_some(false) }
        }) == Some(true)
}

/// The form of the discovery documents; `None` = 406.
pub(crate) fn discovery_form(accept: Option<&str>) -> Option<DiscoveryForm> {
    first(accept, DiscoveryForm::Plain, |range| range.discovery_form())
}

/// Whether the client accepts plain JSON, in no special form.
pub(crate) fn takes_plain_json(accept: Option<&str>) -> bool {
    first(accept, (), |range| (range.takes_json() && range.parameter("as").is_empty()).then_some(()))
        .is_some()
}

/// `includeObject` of a Table; `None` when the value is unknown (400).
pub(crate) fn include_object(value: Option<&str>) -> Option<IncludeObject> {
    match value {
        None | Some("" | "Metadata") => Some(IncludeObject::Metadata),
        Some("None") => Some(IncludeObject::None),
        Some("Object") => Some(IncludeObject::Object),
        Some(_) => None,
    }
}

/// The media type of a body; JSON if unspecified. `None` means 415.
pub(crate) fn media_type(content_type: Option<&str>) -> Option<MediaType> {
    let essence = content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim();
    match essence.to_ascii_lowercase().as_str() {
        "" | "application/json" | "*/*" => Some(MediaType::Json),
        "application/yaml" => Some(MediaType::Yaml),
        "application/vnd.kubernetes.protobuf" => Some(MediaType::Protobuf),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_form_that_can_be_given_is_taken() {
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        for (accept, expected) in [
            (None, Some(Form::Object)),
            (Some(""), Some(Form::Object)),
            (Some("*/*"), Some(Form::Object)),
            (Some("application/json"), Some(Form::Object)),
            (Some("application/json;stream=watch"), Some(Form::Object)),
            (Some("application/vnd.kubernetes.protobuf,application/json"), Some(Form::Object)),
            (Some("application/vnd.kubernetes.protobuf, */*"), Some(Form::Object)),
            (Some("application/vnd.kubernetes.protobuf"), None),
            (Some("text/html"), None),
            (Some(kubectl), Some(Form::Table(Meta::V1))),
            (Some("application/json;as=Table;v=v2;g=meta.k8s.io"), None),
            (Some("application/json;as=Table;v=v2;g=meta.k8s.io,application/json"), Some(Form::Object)),
            (
                Some(
                    "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,\
                     application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json",
                ),
                Some(Form::Partial(Meta::V1)),
            ),
            (
                Some("application/json;q=0.1,application/json;as=Table;g=meta.k8s.io;v=v1;q=0.9"),
                Some(Form::Table(Meta::V1)),
            ),
            (Some("application/json;q=0"), None),
            (Some("text/html,application/xhtml+xml,*/*;q=0.8"), Some(Form::Object)),
        ] {
            assert_eq!(object_form(accept), expected, "{accept:?}");
        }
    }

    #[test]
    fn yaml_is_given_whole_and_in_no_special_form() {
        let yaml = Some("application/yaml");
        assert_eq!((object_form(yaml), event_form(yaml)), (Some(Form::Object), None));
        assert_eq!(discovery_form(yaml), Some(DiscoveryForm::Plain));
        assert!(!takes_plain_json(yaml));
        assert_eq!(object_form(Some("application/yaml;as=Table;v=v1;g=meta.k8s.io")), None);
        for (accept, expected) in [
            (None, false),
            (yaml, true),
            (Some("application/yaml, application/json"), true),
            (Some("application/json, application/yaml"), false),
            (Some("application/json;q=0.5, application/yaml"), true),
            (Some("text/html, application/yaml;q=0.9, */*;q=0.8"), true),
            (Some("application/yaml;as=Table;v=v1;g=meta.k8s.io, application/json"), false),
        ] {
            assert_eq!(prefers_yaml(accept), expected, "{accept:?}");
        }
    }

    #[test]
    fn aggregated_discovery_is_given_to_those_who_name_version_2() {
        let both = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        for (accept, expected) in [
            (None, Some(DiscoveryForm::Plain)),
            (Some(both), Some(DiscoveryForm::Aggregated)),
            (
                Some(
                    "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json",
                ),
                Some(DiscoveryForm::Plain),
            ),
            (
                Some("application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList;profile=nopeer"),
                Some(DiscoveryForm::Aggregated),
            ),
            (Some("application/xml"), None),
        ] {
            assert_eq!(discovery_form(accept), expected, "{accept:?}");
        }
    }

    #[test]
    fn bodies_are_json_yaml_or_protobuf() {
        for (content_type, expected) in [
            (None, Some(MediaType::Json)),
            (Some("application/json; charset=utf-8"), Some(MediaType::Json)),
            (Some("Application/JSON"), Some(MediaType::Json)),
            (Some("application/yaml"), Some(MediaType::Yaml)),
            (Some("application/vnd.kubernetes.protobuf"), Some(MediaType::Protobuf)),
            (Some("application/cbor"), None),
            (Some("text/plain"), None),
        ] {
            assert_eq!(media_type(content_type), expected, "{content_type:?}");
        }
    }

    #[test]
    fn a_flood_of_entries_is_cut() {
        let accept = format!("{}application/json", "text/html,".repeat(100));
        assert_eq!(object_form(Some(&accept)), None);
    }
}
