//! `isopod dashboard`: opens the dashboard through a gateway on this machine, which holds the user's credentials.

mod gateway;
mod session;
mod upstream;

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context as _;

pub(crate) use self::gateway::Gateway;
use crate::client::{self, Connection};
use crate::{duration, output, signals};

/// The default of `--link-ttl`, and the lifetime of the link that `dev` prints.
pub(crate) const LINK_TTL: Duration = Duration::from_secs(15 * 60);
/// How long the cluster may take to respond to the first request.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);

/// Arguments of `dashboard`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Print the link without opening a browser
    #[arg(long)]
    no_open: bool,
    /// Port to listen on, at 127.0.0.1 [default: a free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// How long the link can be opened, e.g. 90s or 1h [default: 15m]
    #[arg(long, value_name = "DURATION", value_parser = duration::POSITIVE)]
    link_ttl: Option<Duration>,
    #[command(flatten)]
    connection: Connection,
}

/// Prints the link and serves until Ctrl-C.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let user = Box::pin(check(&args.connection)).await?;
    let address = SocketAddr::from(([127, 0, 0, 1], args.port.unwrap_or(0)));
    let ttl = args.link_ttl.unwrap_or(LINK_TTL);
    let gateway = Gateway::bind(address, args.connection, ttl).await?;
    output::line(gateway.link())?;
    output::note(format_args!(
        "The link signs one browser in as {user} and expires in {} s. Press Ctrl-C to sign out and stop.",
        ttl.as_secs_f64()
    ));
    let (link, open) = (gateway.link().to_owned(), !args.no_open);
    let browser = async {
        if open && let Err(error) = open_browser(&link).await {
            output::note(format_args!("note: cannot open a browser ({error:#}); open the link yourself"));
        }
        std::future::pending::<()>().await;
    };
    // Cancel-safe: dropping the gateway closes its connections.
    tokio::select! {
        () = gateway.run() => {}
        () = browser => {}
        () = signals::interrupted() => {}
    }
    Ok(())
}

/// Returns the user's name, or fails here instead of in the browser.
async fn check(connection: &Connection) -> anyhow::Result<String> {
    let client = connection.client().await?;
    let viewer = tokio::time::timeout(CHECK_TIMEOUT, client::find(&client, upstream::VIEWER_PATH)).await;
    let viewer = viewer.context("the cluster did not respond")?.context("cannot open the dashboard")?;
    let viewer = viewer.context("this cluster has no dashboard: it is not Isopod, or an earlier release")?;
    Ok(viewer["user"].as_str().unwrap_or_default().to_owned())
}

async fn open_browser(link: &str) -> anyhow::Result<()> {
    let (default, arguments): (&str, &[&str]) = match std::env::consts::OS {
        "macos" => ("open", &[]),
        "windows" => ("rundll32", &["url.dll,FileProtocolHandler"]),
        _ => ("xdg-open", &[]),
    };
    let chosen = std::env::var("BROWSER").ok().filter(|program| !program.is_empty());
    let program = chosen.as_deref().unwrap_or(default);
    let mut command = tokio::process::Command::new(program);
    command.args(if chosen.is_some() { &[][..] } else { arguments }).arg(link);
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().await;
    let status = status.with_context(|| format!("cannot run {program}"))?;
    anyhow::ensure!(status.success(), "{program} ended with {status}");
    Ok(())
}
