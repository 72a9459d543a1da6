//! The text that a member prints when it is ready.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Instant;

use isopod_control::run::{Member, StartOutcome};
use serde_json::json;

use crate::admin::{public, service};
use crate::output::{Format, Stdout};

/// The startup banner.
pub(super) struct Banner {
    name: String,
    number: u64,
    status: &'static str,
    api: String,
    peers: Option<String>,
    kubeconfig: PathBuf,
    pub(super) node: Option<String>,
    pub(super) ingress: Option<SocketAddr>,
    pub(super) public: isopod_node::ingress::Addresses,
    output: Format,
    started: Instant,
}

impl Banner {
    pub(super) fn of(member: &Member, output: Format, started: Instant) -> Banner {
        Banner {
            name: member.name().to_owned(),
            number: member.id().0,
            status: match member.began() {
                StartOutcome::Continued => "is ready",
                StartOutcome::Founded => "has created a cluster and is ready",
                StartOutcome::Joined { .. } => "has joined the cluster and is ready",
            },
            api: format!("https://{}", member.api_address()),
            peers: member.peer_address().map(|address| address.to_string()),
            kubeconfig: member.kubeconfig().to_owned(),
            node: None,
            ingress: None,
            public: isopod_node::ingress::Addresses::default(),
            output,
            started,
        }
    }

    pub(super) fn print(self) -> anyhow::Result<()> {
        let Banner { name, number, status, api, peers, kubeconfig, node, ingress, public, output, started } =
            self;
        let ms = started.elapsed().as_millis();
        let mut out = Stdout;
        match output {
            Format::Text => {
                writeln!(out, "member {name} {status} in {ms} ms\n  API      {api}")?;
                writeln!(out, "  members  {}", peers.unwrap_or_default())?;
                if let Some(node) = node {
                    writeln!(out, "  node     {node}")?;
                }
                write!(out, "{}", public::banner(public))?;
                if let Some(ingress) = ingress {
                    writeln!(out, "  services http://<service>.<namespace>.localhost:{}", ingress.port())?;
                }
                writeln!(
                    out,
                    "Next steps:\n  export KUBECONFIG={}\n  isopod member list",
                    kubeconfig.display()
                )?;
            }
            Format::Json => {
                let facts = json!({
                    "readyMs": ms, "api": api, "peers": peers, "kubeconfig": kubeconfig, "member": number,
                    "name": name, "pid": std::process::id(), "node": node,
                    "ingress": ingress.map(|ingress| format!("http://{ingress}")),
                    "httpListen": public.http, "httpsListen": public.https,
                });
                writeln!(out, "{facts}")?;
            }
        }
        service::ready();
        Ok(out.flush()?)
    }
}
