//! Restricts where a registry may redirect the node, to prevent server-side request forgery.
//!
//! A registry names the hosts for blobs and tokens. None may be more local than the registry itself, or a public
//! registry could make the node call its private network, the machine, or a cloud metadata service.

use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use isopod_http_proxy::Proxies;
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::{Attempt, Policy};

use crate::ImageError;

/// Maximum number of consecutive redirects.
const REDIRECTS: usize = 5;

/// The scope of an address, from least to most local.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AddressScope {
    World,
    Network,
    Machine,
    /// Never valid for a registry: link-local (including cloud metadata services), multicast, broadcast and unspecified
    /// addresses.
    Nowhere,
}

fn scope(address: IpAddr) -> AddressScope {
    let address = address.to_canonical();
    let by_link = match address {
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast() || address.octets()[0] == 0,
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let shared = |address: Ipv4Addr| address.octets()[0] == 100 && address.octets()[1] & 0xc0 == 64;
    let own = match address {
        IpAddr::V4(address) => address.is_private() || shared(address),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    match address {
        _ if by_link || address.is_unspecified() || address.is_multicast() => AddressScope::Nowhere,
        _ if address.is_loopback() => AddressScope::Machine,
        _ if own => AddressScope::Network,
        _ => AddressScope::World,
    }
}

/// The redirect policy for one registry. A cheap handle.
#[derive(Clone)]
pub(crate) struct RedirectPolicy {
    host: Arc<str>,
    scope: Arc<Mutex<AddressScope>>,
    /// The registry may redirect to addresses of this scope, regardless of its own.
    granted: AddressScope,
    /// The names of the node's proxies, which the operator chose and not the registry.
    proxies: Arc<[String]>,
}

impl RedirectPolicy {
    /// Creates the policy for the registry at `host`, which has no port.
    pub(crate) fn new(host: &str) -> RedirectPolicy {
        // The scope of a host name is determined when it is resolved.
        let known = host.trim_matches(['[', ']']).parse().map_or(AddressScope::World, scope);
        RedirectPolicy {
            host: host.into(),
            scope: Arc::new(Mutex::new(known)),
            granted: AddressScope::World,
            proxies: Arc::new([]),
        }
    }

    pub(crate) fn with(self, proxies: &Proxies, private_redirects: bool) -> RedirectPolicy {
        let names = proxies.urls().filter_map(|url| Some(url.parse::<Url>().ok()?.domain()?.to_owned()));
        let granted = if private_redirects { AddressScope::Network } else { AddressScope::World };
        RedirectPolicy { granted, proxies: names.collect(), ..self }
    }

    fn is_proxy(&self, name: &str) -> bool {
        self.proxies.iter().any(|proxy| proxy == name)
    }

    /// Rejects an address that the registry must not redirect to. Host names are checked when they are resolved.
    pub(crate) fn check(&self, url: &Url) -> Result<(), String> {
        let host = url.host_str().unwrap_or_default();
        match host.trim_matches(['[', ']']).parse() {
            Ok(address) if host != &*self.host => self.admit(address),
            Err(_) if host != &*self.host && self.is_proxy(host) => {
                Err(format!("the registry refers to the node's proxy {host}"))
            }
            _ => Ok(()),
        }
    }

    fn admit(&self, address: IpAddr) -> Result<(), String> {
        let own = *self.scope.lock().unwrap_or_else(PoisonError::into_inner);
        let there = scope(address);
        if there == AddressScope::Nowhere || there > own.max(self.granted) {
            return Err(format!(
                "the registry refers to {address}, which is on a more private network than the \
                 registry itself; private-redirects in the node's --registries file allows private networks"
            ));
        }
        Ok(())
    }

    /// The HTTP client's policy, which follows only permitted redirects.
    pub(crate) fn policy(&self) -> Policy {
        let redirect_policy = self.clone();
        Policy::custom(move |attempt: Attempt| {
            let from = attempt.previous().last().map(Url::scheme);
            if attempt.previous().len() > REDIRECTS {
                attempt.error(format!("the registry redirects more than {REDIRECTS} times"))
            } else if from == Some("https") && attempt.url().scheme() != "https" {
                attempt.error("the registry redirects to an address without TLS")
            } else {
                match redirect_policy.check(attempt.url()) {
                    Ok(()) => attempt.follow(),
                    Err(why) => attempt.error(why),
                }
            }
        })
    }

    fn resolved(&self, name: &str, addresses: &[SocketAddr]) -> Result<(), String> {
        if name == &*self.host {
            let places = addresses.iter().map(|address| scope(address.ip()));
            let closest = places.filter(|scope| *scope != AddressScope::Nowhere).max();
            *self.scope.lock().unwrap_or_else(PoisonError::into_inner) =
                closest.unwrap_or(AddressScope::World);
            return Ok(());
        }
        if self.is_proxy(name) {
            return Ok(());
        }
        addresses.iter().try_for_each(|address| self.admit(address.ip()))
    }
}

impl Resolve for RedirectPolicy {
    fn resolve(&self, name: Name) -> Resolving {
        let redirect_policy = self.clone();
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let found: Vec<SocketAddr> = found.collect();
            redirect_policy.resolved(name.as_str(), &found).map_err(ForbiddenAddress)?;
            Ok(Box::new(found.into_iter()) as Addrs)
        })
    }
}

/// A name resolved to an address that the registry must not redirect to. The client reports this as a connect error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ForbiddenAddress(String);

/// A registry on this machine rejected a request without TLS.
#[derive(Debug, thiserror::Error)]
#[error("it requires TLS, but the node uses plain HTTP for registries on its own machine")]
pub(crate) struct TlsRequired;

/// A registry that responded with 429 or 5xx.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Overloaded(pub(crate) String);

impl ImageError {
    /// Whether an external registry gave no result for the image: connection or TLS failure, timeout, 429 or 5xx. False
    /// if this node refused to follow a redirect.
    pub fn is_unreached(&self) -> bool {
        let Self::Unavailable { source, .. } = self else { return false };
        let first: &(dyn Error + 'static) = source.as_ref();
        let causes = || std::iter::once(first).chain(isopod_retry::causes(first));
        causes().any(|cause| {
            cause.is::<TlsRequired>() || cause.is::<Overloaded>() || cause.is::<reqwest::Error>()
        }) && !causes().any(|cause| cause.is::<ForbiddenAddress>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_sends_no_closer_than_it_is() {
        let world = ["93.184.216.34", "[2606:2800::1]"];
        let network =
            ["10.0.0.1", "192.168.1.1", "172.16.0.1", "100.64.0.1", "[fd00::1]", "[::ffff:10.0.0.1]"];
        let machine = ["127.0.0.1", "127.8.0.1", "[::1]"];
        let nowhere = [
            "169.254.169.254",
            "0.0.0.0",
            "0.1.2.3",
            "[::]",
            "[fe80::1]",
            "224.0.0.1",
            "[::ffff:169.254.1.1]",
        ];
        let allowed = |from: &str, to: &str| {
            RedirectPolicy::new(from).check(&format!("http://{to}:5000/x").parse().unwrap()).is_ok()
        };
        for (from, near) in [("8.8.8.8", 1), ("10.9.9.9", 2), ("127.0.0.9", 3)] {
            for (scope, addresses) in [&world[..], &network, &machine, &nowhere].into_iter().enumerate() {
                for to in addresses {
                    assert_eq!(allowed(from, to), scope < near, "{from} to {to}");
                }
            }
        }
        assert!(allowed("registry.example", world[0]) && !allowed("registry.example", machine[0]));
    }

    #[test]
    fn names_are_judged_by_what_they_lead_to() {
        let redirect_policy = RedirectPolicy::new("registry.example");
        let at = |address: &str| [SocketAddr::new(address.parse().unwrap(), 0)];
        redirect_policy.resolved("registry.example", &at("93.184.216.34")).unwrap();
        assert!(redirect_policy.resolved("blobs.example", &at("10.0.0.1")).is_err());
        redirect_policy.resolved("registry.example", &at("10.0.0.2")).unwrap();
        redirect_policy.resolved("blobs.example", &at("10.0.0.1")).unwrap();
        assert!(redirect_policy.resolved("blobs.example", &at("169.254.169.254")).is_err());
    }

    #[test]
    fn the_proxy_and_granted_networks_may_be_private() {
        let proxies = Proxies::new(|name| (name == "HTTPS_PROXY").then(|| "proxy.test:3128".to_owned()));
        let redirect_policy = |private| RedirectPolicy::new("registry.example").with(&proxies, private);
        let at = |address: &str| [SocketAddr::new(address.parse().unwrap(), 0)];
        redirect_policy(false).resolved("proxy.test", &at("10.0.0.1")).unwrap();
        assert!(redirect_policy(false).check(&"https://proxy.test/".parse().unwrap()).is_err());
        assert!(redirect_policy(false).resolved("blobs.example", &at("10.0.0.1")).is_err());
        redirect_policy(true).resolved("blobs.example", &at("10.0.0.1")).unwrap();
        assert!(redirect_policy(true).resolved("blobs.example", &at("127.0.0.1")).is_err());
    }

    #[tokio::test]
    async fn a_forbidden_address_is_not_unreached() {
        for (registry, is_unreached) in [("localhost", true), ("registry.example", false)] {
            let client = isopod_http::external(isopod_tls::Trust::system().config())
                .no_proxy()
                .dns_resolver(RedirectPolicy::new(registry));
            // Nothing listens on port 1.
            let failed = client.build().unwrap().get("http://localhost:1/").send().await.unwrap_err();
            let error = ImageError::Unavailable { image: String::new(), source: Box::new(failed) };
            assert_eq!(error.is_unreached(), is_unreached, "{error}");
        }
        let source = Box::new(Overloaded(String::new()));
        assert!(ImageError::Unavailable { image: String::new(), source }.is_unreached());
    }
}
