//! The flags `--node-label` and `--node-taint`.

use isopod_control::api::is_reserved_node_label;
use isopod_spec::meta::{label_value_faults, qualified_name_faults};
use k8s_openapi::api::core::v1::Taint;

/// The labels and taints that a node sets on its own Node object.
#[derive(clap::Args, Clone)]
pub(super) struct LabelFlags {
    /// Label that the node sets at each start; can be repeated
    #[arg(long, alias = "node-labels", env = "ISOPOD_NODE_LABELS", value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
    pub(super) node_label: Vec<(String, String)>,
    /// Taint that the node has when it first registers; can be repeated
    #[arg(long, alias = "register-with-taints", env = "ISOPOD_NODE_TAINTS", value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',', value_parser = taint)]
    pub(super) node_taint: Vec<Taint>,
}

fn check(key: &str, value: &str) -> Result<(), String> {
    if let Some(fault) = qualified_name_faults(key).first() {
        return Err(format!("invalid key: {fault}"));
    }
    label_value_faults(value).first().map_or(Ok(()), |fault| Err(format!("invalid value: {fault}")))
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    check(key, value)?;
    if is_reserved_node_label(key) {
        return Err("a node may not set this label on itself: use `kubectl label node`".to_owned());
    }
    Ok((key.to_owned(), value.to_owned()))
}

fn taint(text: &str) -> Result<Taint, String> {
    let is_effect =
        |(_, effect): &(&str, &str)| ["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(effect);
    let parts = text.rsplit_once(':').filter(is_effect);
    let (pair, effect) =
        parts.ok_or("expected KEY[=VALUE]: and NoSchedule, PreferNoSchedule or NoExecute")?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    check(key, value)?;
    let value = (!value.is_empty()).then(|| value.to_owned());
    Ok(Taint { key: key.to_owned(), value, effect: effect.to_owned(), ..Taint::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_taints_are_checked_before_the_node_joins() {
        for valid in ["a=", "example.com/rack=7", "topology.kubernetes.io/zone=a"] {
            assert!(label(valid).is_ok(), "{valid}");
        }
        for invalid in ["a", "=b", "a=b c", "node-role.kubernetes.io/worker="] {
            assert!(label(invalid).is_err(), "{invalid}");
        }
        assert_eq!(taint("gpu=yes:NoSchedule").unwrap().value.as_deref(), Some("yes"));
        assert_eq!(taint("gpu:NoExecute").unwrap().value, None);
        for invalid in ["gpu", "gpu=yes", "gpu:Never", ":NoSchedule"] {
            assert!(taint(invalid).is_err(), "{invalid}");
        }
    }
}
