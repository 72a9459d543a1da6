//! The startup banner of `dev` and `demo`, as text or JSON.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Addresses and paths of a running cluster.
pub(crate) struct Banner {
    pub(crate) ready_after: Duration,
    pub(crate) api: SocketAddr,
    pub(crate) ingress: SocketAddr,
    pub(crate) public: isopod_node::ingress::Addresses,
    pub(crate) dashboard: String,
    pub(crate) kubeconfig: PathBuf,
    pub(crate) log: PathBuf,
    pub(crate) nodes: Vec<String>,
}

impl Banner {
    /// Writes the banner as text.
    pub(crate) fn text(&self, out: &mut impl Write) -> io::Result<()> {
        let kubeconfig = self.kubeconfig.display();
        writeln!(out, "isopod is ready in {} ms", self.ready_after.as_millis())?;
        writeln!(out, "  API      https://{}", self.api)?;
        writeln!(out, "  services http://<service>.<namespace>.localhost:{}", self.ingress.port())?;
        write!(out, "{}", super::public::banner(self.public))?;
        writeln!(out, "  UI       {}", self.dashboard)?;
        writeln!(out, "  logs     {}", self.log.display())?;
        writeln!(out, "Next steps:")?;
        writeln!(out, "  export KUBECONFIG={kubeconfig}")?;
        writeln!(out, "  kubectl get nodes,pods -A")
    }

    /// Writes the banner as one line of JSON.
    pub(crate) fn json(&self, out: &mut impl Write) -> io::Result<()> {
        let facts = serde_json::json!({
            "readyMs": self.ready_after.as_millis(),
            "api": format!("https://{}", self.api),
            "ingress": format!("http://{}", self.ingress),
            "httpListen": self.public.http,
            "httpsListen": self.public.https,
            "dashboard": self.dashboard,
            "kubeconfig": self.kubeconfig,
            "log": self.log,
            "nodes": self.nodes,
            "pid": std::process::id(),
        });
        writeln!(out, "{facts}")
    }
}
