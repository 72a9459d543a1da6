//! The DNS server for pods with their own network namespace. It resolves cluster names (Kubernetes DNS specification
//! 1.1) and the external hosts that the pod may reach.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::rdata::{CNAME, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use isopod_node_net::local::PodIdentity;
use isopod_node_net::netns::RawUdp;
use rand::seq::SliceRandom as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;

use super::{MAX_ALIASES, OutboundProxy, is_localhost};
use crate::data_path::routes::{Routes, ServiceRoute};
use crate::facts::Addressing;
use crate::names::dns::{Answer, Transport, answer};
use crate::names::{CLUSTER_DOMAIN, Lookup, lookup};

/// The TTL of records, in seconds. Short, because a Service's pods change.
const TTL: u32 = 5;
/// The version of the Kubernetes DNS specification that is served.
const SCHEMA_VERSION: &str = "1.1.0";
/// The maximum size of a query.
const QUERY_BYTES: usize = 1024;
/// Maximum concurrent queries, and TCP connections, per pod; more wait.
const MAX_CONCURRENT: usize = 64;
/// A connection is closed after this long without a query.
const IDLE: Duration = Duration::from_secs(10);
/// The pause after a receive or accept error.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// The DNS server of one pod.
#[derive(Clone)]
pub(crate) struct NameServer {
    pub(crate) out: OutboundProxy,
    pub(crate) pod: Arc<PodIdentity>,
}

impl NameServer {
    /// Serves queries over UDP. If they are steered to `socket`, `steered` sends the replies from its address.
    pub(crate) async fn serve_udp(self, socket: UdpSocket, steered: Option<(Arc<RawUdp>, SocketAddr)>) {
        let (socket, mut queries) = (Arc::new(socket), JoinSet::new());
        loop {
            let mut request = vec![0; QUERY_BYTES];
            let Ok((length, client)) = socket.recv_from(&mut request).await else {
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            };
            request.truncate(length);
            wait_for_capacity(&mut queries).await;
            let (server, socket, steered) = (self.clone(), socket.clone(), steered.clone());
            queries.spawn(async move {
                if let Some(answer) = server.answer(&request, Transport::Datagram).await {
                    // The client may be gone; ignore errors.
                    match steered {
                        Some((replies, from)) => _ = replies.send(&answer, from, client),
                        None => _ = socket.send_to(&answer, client).await,
                    }
                }
            });
        }
    }

    /// Serves queries over TCP, each prefixed with its length (RFC 7766).
    pub(crate) async fn serve_tcp(self, listener: TcpListener) {
        let mut open = JoinSet::new();
        loop {
            let (stream, _) = isopod_http::accept(&listener).await;
            wait_for_capacity(&mut open).await;
            let server = self.clone();
            open.spawn(async move {
                // The end of input is also reported as an error.
                server.serve_connection(stream).await.ok();
            });
        }
    }

    async fn serve_connection(&self, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let length = tokio::time::timeout(IDLE, stream.read_u16()).await??;
            let mut request = vec![0; usize::from(length).min(QUERY_BYTES)];
            tokio::time::timeout(IDLE, stream.read_exact(&mut request)).await??;
            let Some(answer) = self.answer(&request, Transport::Connection).await else { return Ok(()) };
            let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
            stream.write_all(&[&length.to_be_bytes(), &answer[..]].concat()).await?;
        }
    }

    async fn answer(&self, request: &[u8], transport: Transport) -> Option<Vec<u8>> {
        answer(request, transport, |query| self.out.records(&self.pod, query)).await
    }
}

async fn wait_for_capacity(tasks: &mut JoinSet<()>) {
    while tasks.try_join_next().is_some() {}
    if tasks.len() >= MAX_CONCURRENT {
        tasks.join_next().await;
    }
}

/// The result of a local lookup, before any external query.
enum Records {
    Answer(Answer),
    /// A CNAME to follow.
    Alias(Name),
    Outside,
}

impl OutboundProxy {
    /// Resolves a pod's query.
    pub(crate) async fn records(&self, pod: &PodIdentity, query: Query) -> Answer {
        let kind = query.query_type();
        let (mut name, mut aliases) = (query.name().clone(), Vec::new());
        if query.query_class() != DNSClass::IN {
            return Answer::no_such_name();
        }
        for _ in 0..MAX_ALIASES {
            let mut found = match self.local_records(pod, &name, kind) {
                Records::Answer(answer) if answer.records.is_empty() && zone().zone_of(&name) => {
                    Answer { soa: Some(Box::new(soa())), ..answer }
                }
                Records::Answer(answer) => answer,
                Records::Outside => self.outside.records(pod, &name, kind).await,
                Records::Alias(target) => {
                    aliases.push(record(&name, RData::CNAME(CNAME(target.clone()))));
                    if kind == RecordType::CNAME {
                        return Answer { records: aliases, ..Answer::default() };
                    }
                    name = target;
                    continue;
                }
            };
            if !aliases.is_empty() && found.code != ResponseCode::ServFail {
                // The alias itself exists.
                found.code = Answer::default().code;
                found.records.splice(0..0, aliases);
            }
            return found;
        }
        Answer::no_such_name()
    }

    fn local_records(&self, pod: &PodIdentity, name: &Name, kind: RecordType) -> Records {
        let (routes, text) = (self.path.routes(), name.to_ascii().to_ascii_lowercase());
        let addresses = |addrs: Vec<IpAddr>| Records::Answer(addresses(name, kind, addrs));
        if is_localhost(&text) {
            return addresses(vec![pod.addr]);
        }
        if let Ok(range) = name.parse_arpa_name() {
            // A pod may be behind several Services, and have a hostname in only one.
            let all = routes.services().filter_map(|service| service.name_of(range.addr()));
            return match all.min() {
                Some((_, host)) => {
                    answered((kind == RecordType::PTR).then(|| record(name, RData::PTR(PTR(host)))))
                }
                None => Records::Outside,
            };
        }
        if let Some((port, protocol, service)) = service_port(&text)
            && let Lookup::Service(service) = lookup(service, &pod.namespace, &**routes)
        {
            return Records::Answer(service.srv(name, kind, port, Some(protocol)));
        }
        match lookup(&text, &pod.namespace, &**routes) {
            Lookup::Service(service) => match &service.reach {
                Addressing::Alias(target) => {
                    Name::from_ascii(target).map_or(Records::Answer(Answer::no_such_name()), |mut target| {
                        target.set_fqdn(true);
                        Records::Alias(target)
                    })
                }
                Addressing::Headless if service.hosts.is_empty() => Records::Answer(Answer::no_such_name()),
                _ if kind == RecordType::SRV => Records::Answer(service.srv(name, kind, None, None)),
                Addressing::Addresses(_) | Addressing::Headless => addresses(service.resolved()),
            },
            Lookup::Host(_, addr) | Lookup::Pod(addr) => addresses(vec![addr]),
            Lookup::NoSuchName => zone_structure(name, &text, kind, pod, &routes),
            Lookup::Foreign => Records::Outside,
        }
    }
}

impl ServiceRoute {
    /// The name of one of its own or its pods' addresses, preceded by whether the name is generated from the address.
    fn name_of(&self, addr: IpAddr) -> Option<(bool, Name)> {
        match &self.reach {
            Addressing::Addresses(addrs) if addrs.contains(&addr) => Some((false, self.domain(None)?)),
            Addressing::Alias(_) => None,
            _ => {
                let host = self.hosts.iter().find(|host| host.addr == addr)?;
                Some((host.hostname.is_none(), self.domain(Some(addr))?))
            }
        }
    }

    /// Its name, or that of one of its pods.
    fn domain(&self, pod: Option<IpAddr>) -> Option<Name> {
        let host = pod.map(|addr| {
            let hostname =
                self.hosts.iter().find(|host| host.addr == addr).and_then(|host| host.hostname.as_deref());
            let hostname = hostname.map_or_else(|| addr.to_string().replace(['.', ':'], "-"), str::to_owned);
            hostname + "."
        });
        let (name, namespace) = (&self.name.name, &self.name.namespace);
        let host = host.unwrap_or_default();
        Name::from_ascii(format!("{host}{name}.{namespace}.svc.{CLUSTER_DOMAIN}.")).ok()
    }

    /// The SRV records of the ports with this name and protocol; `None` matches all. The target is the Service, or each
    /// pod of a headless one.
    fn srv(&self, name: &Name, kind: RecordType, port: Option<&str>, protocol: Option<&str>) -> Answer {
        let tcp = self.ports.iter().map(|port| {
            let pods: Vec<SocketAddr> = port.inside.endpoints.iter().map(|endpoint| endpoint.addr).collect();
            (&*port.name, "tcp", port.port, pods)
        });
        let udp = self
            .datagrams
            .iter()
            .map(|port| (&*port.name, "udp", port.port, port.inside.iter().map(|(addr, _)| *addr).collect()));
        let mut targets = BTreeSet::new();
        for (port_name, port_protocol, number, pods) in tcp.chain(udp) {
            if port.is_some_and(|port| port != port_name)
                || protocol.is_some_and(|wanted| wanted != port_protocol)
            {
                continue;
            }
            match self.reach {
                Addressing::Addresses(_) => _ = targets.insert((None, number)),
                _ => targets.extend(pods.iter().map(|pod| (Some(pod.ip()), pod.port()))),
            }
        }
        // Terminating pods may still get traffic, but have no name.
        targets.retain(|(pod, _)| pod.is_none_or(|pod| self.hosts.iter().any(|host| host.addr == pod)));
        match (targets.is_empty(), protocol) {
            (true, Some(_)) => return Answer::no_such_name(),
            // Peers also find each other through a headless Service without ports.
            (true, None) => targets.extend(self.hosts.iter().map(|host| (Some(host.addr), 0))),
            (false, _) => {}
        }
        let (mut answer, mut resolved) = (Answer::default(), BTreeSet::new());
        for (pod, port) in targets.into_iter().filter(|_| kind == RecordType::SRV) {
            let Some(target) = self.domain(pod) else { continue };
            if resolved.insert(pod) {
                let addrs = pod.map_or_else(|| self.resolved(), |pod| vec![pod]);
                answer.additionals.extend(addrs.into_iter().map(|addr| record(&target, RData::from(addr))));
            }
            answer.records.push(record(name, RData::SRV(SRV::new(0, 100, port, target))));
        }
        answer
    }
}

/// Port, protocol and Service of a name like `_http._tcp.web.shop.svc.cluster.local.` The port may be missing.
fn service_port(name: &str) -> Option<(Option<&str>, &str, &str)> {
    let (first, rest) = name.strip_prefix('_')?.split_once('.')?;
    Some(match rest.strip_prefix('_').and_then(|rest| rest.split_once('.')) {
        Some((protocol, service)) => (Some(first), protocol, service),
        None => (None, first, rest),
    })
}

/// Handles a name that is neither a Service nor a pod. A name with descendants must exist: to resolvers, NXDOMAIN
/// denies the whole subtree (RFC 8020).
fn zone_structure(name: &Name, text: &str, kind: RecordType, pod: &PodIdentity, routes: &Routes) -> Records {
    let exists = |namespace: &str| {
        namespace == pod.namespace || routes.services().any(|service| *service.name.namespace == *namespace)
    };
    let labels: Option<Vec<&str>> = text
        .trim_end_matches('.')
        .strip_suffix(CLUSTER_DOMAIN)
        .map(|rest| rest.split_terminator('.').collect());
    match labels.as_deref() {
        Some([]) => answered((kind == RecordType::SOA).then(soa)),
        Some(["dns-version"]) => {
            let version = RData::TXT(TXT::try_from(SCHEMA_VERSION.to_owned()).expect("it is short"));
            answered((kind == RecordType::TXT).then(|| record(name, version)))
        }
        Some(["svc" | "pod"] | [_, "pod"]) => answered(None),
        Some([namespace, "svc"]) if exists(namespace) => answered(None),
        _ => Records::Answer(Answer::no_such_name()),
    }
}

fn zone() -> Name {
    in_zone("")
}

fn in_zone(prefix: &str) -> Name {
    Name::from_ascii(format!("{prefix}{CLUSTER_DOMAIN}.")).expect("a valid constant name")
}

/// The zone is never transferred, so only the last number matters: the TTL of negative answers.
fn soa() -> Record {
    record(
        &zone(),
        RData::SOA(SOA::new(in_zone("ns.dns."), in_zone("hostmaster."), 1, 7200, 1800, 86400, TTL)),
    )
}

fn answered(record: Option<Record>) -> Records {
    Records::Answer(Answer { records: record.into_iter().collect(), ..Answer::default() })
}

/// The addresses of the requested type, shuffled because many clients use the first.
pub(crate) fn addresses(name: &Name, kind: RecordType, mut addrs: Vec<IpAddr>) -> Answer {
    addrs.retain(|addr| match kind {
        RecordType::A => addr.is_ipv4(),
        RecordType::AAAA => addr.is_ipv6(),
        _ => false,
    });
    addrs.shuffle(&mut rand::rng());
    let records = addrs.into_iter().map(|addr| record(name, RData::from(addr))).collect();
    Answer { records, ..Answer::default() }
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL, data)
}
