//! Checks the hosts of `tenant create --hosts` against those that other namespaces have reserved.

use anyhow::bail;
use isopod_routes::annotations::HOSTS;
use isopod_routes::host;
use serde_json::Value;

use super::objects::LABEL;

/// Parses the flag, and returns the annotation's value.
pub(super) fn parse(text: &str) -> Result<String, String> {
    host::parse_reservation(text).map(|patterns| patterns.join(","))
}

/// Rejects a host that another namespace has reserved, or that another tenant's wildcard covers. A wildcard of a
/// non-tenant namespace may be divided among tenants. Hosts that the tenant already has are not checked.
pub(super) fn check_free(tenant: &str, wanted: &str, namespaces: &[Value]) -> anyhow::Result<()> {
    let reserved = |namespace: &Value| -> Vec<String> {
        let list = namespace["metadata"]["annotations"][HOSTS].as_str().unwrap_or_default();
        list.split(',')
            .map(|pattern| pattern.trim().to_ascii_lowercase())
            .filter(|own| !own.is_empty())
            .collect()
    };
    let (own, others): (Vec<&Value>, Vec<&Value>) =
        namespaces.iter().partition(|namespace| namespace["metadata"]["name"] == tenant);
    let own: Vec<String> = own.into_iter().flat_map(reserved).collect();
    for pattern in wanted.split(',').filter(|pattern| own.iter().all(|had| had != pattern)) {
        for other in &others {
            let name = other["metadata"]["name"].as_str().unwrap_or_default();
            let is_tenant = other["metadata"]["labels"][LABEL] == name;
            let covers = |held: &str| held.strip_prefix('*').is_some_and(|suffix| pattern.ends_with(suffix));
            if let Some(held) =
                reserved(other).iter().find(|held| *held == pattern || (is_tenant && covers(held)))
            {
                bail!(
                    "cannot reserve {pattern}: the namespace {name} has reserved {held}. Choose another host, or remove it from \
                     that namespace's annotation {HOSTS}"
                );
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_that_reserve_nothing_are_refused() {
        for text in
            ["", ",", "https://a.test", "a.test:443", "a.test.", "a.test b.test", "a.*.test", "192.0.2.1"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(parse("Shop.test, *.shop.test,").unwrap(), "shop.test,*.shop.test");
    }

    #[test]
    fn hosts_of_other_namespaces_are_refused() {
        let namespace = |name: &str, tenant: &str, hosts: &str| json!({ "metadata": { "name": name, "labels": { LABEL: tenant }, "annotations": { HOSTS: hosts } } });
        let namespaces = [
            namespace("shop", "shop", "Shop.test, *.shop.test"),
            namespace("platform", "", "*.apps.test"),
            namespace("blog", "blog", "blog.shop.test"),
        ];
        for (wanted, is_free) in [
            ("a.test,shop.test", false),
            ("www.shop.test", false),
            ("*.eu.shop.test", false),
            ("*.apps.test", false),
            ("blog.apps.test", true),
            ("myshop.test", true),
            ("blog.shop.test", true),
        ] {
            assert_eq!(check_free("blog", wanted, &namespaces).is_ok(), is_free, "{wanted}");
        }
    }
}
