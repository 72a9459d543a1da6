//! Adds the requirements of a Spin application's manifest to the flags of `run`: egress rules, and a volume for its
//! databases.

use std::collections::BTreeSet;

use isopod_spec::core::pod::egress::Egress;
use isopod_spec::core::pod::stores::SQLITE_DATABASES;
use isopod_spin::Application;
use isopod_spin::hosts::Rule;
use isopod_spin::variables::expand;

use super::{Flags, Volume, VolumeSource};

const SQLITE_DIRECTORY: &str = "/var/lib/sqlite";

impl Flags {
    pub(super) fn add_needs_of(&mut self, application: &Application, name: &str) {
        let grants = || application.components.iter().map(|component| &component.metadata);
        let value_of = |name: &str| {
            let set = self.variable.iter().rev().find(|(key, _)| key.eq_ignore_ascii_case(name));
            set.map(|(_, value)| value.clone()).or_else(|| application.variables.get(name)?.default.clone())
        };
        let hosts = grants().flat_map(|grants| &grants.allowed_outbound_hosts);
        let rules = hosts.filter_map(|host| expand(host, value_of).ok()?.parse::<Rule>().ok()?.egress_rule());
        let rules: BTreeSet<String> = rules.filter(|rule| is_external(rule)).collect();
        self.egress.extend(rules);

        let databases: BTreeSet<&String> = grants().flat_map(|grants| &grants.databases).collect();
        if !databases.is_empty() && !self.annotation.iter().any(|(key, _)| key == SQLITE_DATABASES) {
            let files: Vec<_> =
                databases.iter().map(|it| format!("{it}={SQLITE_DIRECTORY}/{it}.db")).collect();
            self.annotation.push((SQLITE_DATABASES.to_owned(), files.join(",")));
            let source = VolumeSource::Claim(format!("{name}-sqlite"));
            self.volume.push(Volume { source, mount_path: SQLITE_DIRECTORY.to_owned(), read_only: false });
        }
    }
}

/// Access to the node itself or to a link-local address is never granted by a manifest alone; that requires `--egress`.
fn is_external(rule: &str) -> bool {
    let host = match rule.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => rule.split(':').next(),
    };
    let host = host.unwrap_or_default().trim_end_matches('.');
    let is_node = host == "localhost" || host.ends_with("isopod.internal");
    rule.parse::<Egress>().is_ok() && !is_node && host.parse().map_or(true, Egress::allows_resolved)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use serde_json::json;

    use super::*;

    #[test]
    fn external_hosts_and_databases_are_granted() {
        let hosts = [
            "https://{{ api }}",
            "http://self",
            "http://127.0.0.1:81",
            "http://host.isopod.internal",
            "http://[::1]",
        ];
        let component = json!({"metadata": {"allowed_outbound_hosts": hosts, "databases": ["default"]}});
        let application =
            json!({"variables": {"api": {"default": "example.com"}}, "components": [component]});
        let matches = Flags::augment_args(clap::Command::new("run")).get_matches_from(["run"]);
        let mut flags = Flags::from_arg_matches(&matches).unwrap();
        flags.add_needs_of(&serde_json::from_value(application).unwrap(), "shop");
        assert_eq!(flags.egress, ["example.com:443"]);
        assert_eq!(flags.annotation[0].1, "default=/var/lib/sqlite/default.db");
        assert!(matches!(&flags.volume[0].source, VolumeSource::Claim(claim) if claim == "shop-sqlite"));
    }
}
