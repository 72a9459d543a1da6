//! `server --with-node`: its flags, and the loop that starts the node without endangering the member.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command};
use ipnet::Ipv4Net;
use isopod_control::membership::local::LocalNodes;
use isopod_control::membership::ranges;
use isopod_node::run::{Error, SetupError};
use isopod_retry::Backoff;
use isopod_spec::status::Status;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::banner::Banner;
use crate::admin::node;
use crate::admin::node::setup::{Flags, Setup};
use crate::output;

const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
#[command(next_help_heading = "Node")]
pub(super) struct WithNode {
    /// Also run a node in this process, with its state in the subdirectory `node`; it needs no token
    #[arg(long, env = "ISOPOD_WITH_NODE")]
    with_node: bool,
    /// Name of the node [default: --name, or the hostname]
    #[arg(long, env = "ISOPOD_NODE_NAME", value_name = "NAME")]
    node_name: Option<String>,
    /// Pod address range of the node [default: a free subnet of the cluster's range]
    #[arg(long, env = "ISOPOD_NODE_POD_CIDR", value_name = "CIDR", value_parser = ranges::parse)]
    node_pod_cidr: Option<Ipv4Net>,
    #[command(flatten)]
    flags: Flags,
}

impl WithNode {
    /// The node of the member in `data_dir`, if `--with-node` is set.
    pub(super) fn setup(self, data_dir: &Path, member: Option<String>) -> anyhow::Result<Option<Setup>> {
        let directory = data_dir.join("node");
        if self.with_node {
            return Setup::new(self.flags, directory, self.node_name.or(member), self.node_pod_cidr)
                .map(Some);
        }
        if directory.exists() {
            output::note(format_args!(
                "note: the node in {} does not run without --with-node",
                directory.display()
            ));
        }
        Ok(None)
    }
}

/// The member in this process, which restarts when it finds its state damaged.
#[derive(Default)]
pub(super) struct Running {
    /// Cancelled once the member has the cluster's state.
    pub(super) has_state: CancellationToken,
    pub(super) member: watch::Sender<Option<LocalNodes>>,
}

/// Starts the node, whose member's API is at `api`, and runs it until `stopping`. `enrol` is set for a member that is
/// new to its cluster.
///
/// A failed start is retried while the member keeps serving: exiting could cost the quorum, and the fix may need the
/// API. Only the sole member of a cluster exits on a local error, such as a port that is in use.
pub(super) async fn run(
    (mut setup, api, mut enrol): (Setup, String, bool),
    banner: Banner,
    running: &Running,
    stopping: &CancellationToken,
) -> anyhow::Result<()> {
    let (name, drains, mut banner) = (setup.name.clone(), setup.drains(), Some(banner));
    let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
    let mut members = running.member.subscribe();
    loop {
        let start = async {
            if enrol || setup.is_new() {
                running.has_state.cancelled().await;
            }
            let member = members.wait_for(Option::is_some).await?.clone().expect("it was waited for");
            // Cancel-safe: a start can be repeated, and must be when the member restarts.
            tokio::select! {
                started = setup.start_with_member(member, api.clone(), enrol) => started,
                _ = members.changed() => Err(Status::unavailable("the member is restarting").into()),
            }
        };
        let Some(started) = stopping.run_until_cancelled(Box::pin(start)).await else { return Ok(()) };
        let is_alone = running.member.borrow().as_ref().is_some_and(LocalNodes::is_alone);
        let error = match started {
            Ok(node) => {
                if let Some(mut banner) = banner.take() {
                    (banner.node, banner.ingress) = (Some(name.clone()), node.ingress());
                    banner.public = node.public_addresses();
                    banner.print().context("cannot write to standard output")?;
                }
                if !node.is_registered() {
                    output::note(format_args!("note: node {name} {}", node::OFFLINE));
                }
                match node::run_until(node.run(stopping.clone()), &name, drains, stopping.cancelled()).await {
                    Err(error) if is_about_registration(&error) => error,
                    outcome => return outcome,
                }
            }
            Err(error) if is_alone && banner.is_some() && !is_about_registration(&error) => {
                return Err(error);
            }
            Err(error) => error,
        };
        let causes = crate::error::causes(&error).join(": ");
        tracing::error!(
            node = name,
            error = causes,
            "the node is not running; the member continues, and retries"
        );
        enrol = is_about_registration(&error);
        banner.take().map(Banner::print).transpose().context("cannot write to standard output")?;
        stopping.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
    }
}

fn is_about_registration(error: &anyhow::Error) -> bool {
    error.is::<Status>()
        || matches!(error.downcast_ref(), Some(SetupError::Start(Error::Register(_))))
        || matches!(error.downcast_ref(), Some(Error::Ended { part: "registration" }))
}

/// Refuses node flags without `--with-node`. clap's `requires` would also refuse variables such as `DOCKER_HOST`.
pub(crate) fn check_node_flags(matches: &ArgMatches) -> anyhow::Result<()> {
    for flag in WithNode::augment_args(Command::new("server")).get_arguments() {
        let is_given = matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
        anyhow::ensure!(
            !is_given || matches.get_flag("with_node"),
            "--{} configures a node: add --with-node, or omit it",
            flag.get_long().unwrap_or_default()
        );
    }
    Ok(())
}
