//! The annotations that affect routing, and warnings for those of other ingress controllers.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// On an Ingress: `false` serves its TLS hosts over plain HTTP too, instead of redirecting.
pub const SSL_REDIRECT: &str = "isopod.dev/ssl-redirect";
/// On an Ingress or a Gateway: `true` has its TLS Secrets issued by ACME.
pub const ACME: &str = "kubernetes.io/tls-acme";
/// On an Ingress: its class, from before `spec.ingressClassName`.
pub const LEGACY_CLASS: &str = "kubernetes.io/ingress.class";
/// On a Namespace: the hosts that are reserved for it, and the only ones that it may claim.
pub const HOSTS: &str = "isopod.dev/hosts";
/// On the Namespace `kube-system`: the public thumbprint of the ACME account's key.
pub const ACME_THUMBPRINT: &str = "isopod.dev/acme-thumbprint";
/// On a Node: the address of its `--http-listen`.
pub const HTTP_LISTEN: &str = "isopod.dev/http-listen";
/// On a Node: the address of its `--https-listen`.
pub const HTTPS_LISTEN: &str = "isopod.dev/https-listen";

/// Domains of the annotations of other ingress controllers.
const FOREIGN_DOMAINS: &[&str] = &[
    "ingress.kubernetes.io",
    "nginx.org",
    "nginx.com",
    "haproxy.org",
    "haproxy-ingress.github.io",
    "konghq.com",
    "projectcontour.io",
    "ingress.cilium.io",
    "networking.gke.io",
    "k8s.apisix.apache.org",
];

/// One warning for each annotation of an Ingress that has no effect.
pub fn warnings(metadata: &ObjectMeta) -> Vec<String> {
    let warning = |(key, value): (&String, &String)| {
        if [SSL_REDIRECT, ACME].contains(&key.as_str()) {
            let is_valid = matches!(value.as_str(), "true" | "false");
            return (!is_valid)
                .then(|| format!("annotation {key} has no effect: it must be \"true\" or \"false\""));
        }
        let (domain, name) = key.split_once('/')?;
        let is_within = |known: &&str| {
            domain.strip_suffix(*known).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        };
        let is_foreign = FOREIGN_DOMAINS.iter().any(is_within)
            || (domain == "kubernetes.io" && name.starts_with("ingress.") && key != LEGACY_CLASS);
        let remedy = match name {
            "ssl-redirect" | "force-ssl-redirect" => format!("; use {SSL_REDIRECT}"),
            "backend-protocol" => "; set appProtocol on the Service's port".to_owned(),
            "rewrite-target" | "permanent-redirect" | "canary" | "canary-weight" | "proxy-read-timeout" => {
                "; use an HTTPRoute".to_owned()
            }
            _ => String::new(),
        };
        is_foreign
            .then(|| format!("annotation {key} has no effect: it is for another ingress controller{remedy}"))
    };
    metadata.annotations.iter().flatten().filter_map(warning).collect()
}
