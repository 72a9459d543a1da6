//! The flags of `server --with-node`.

use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, Command};
use ipnet::Ipv4Net;
use isopod_control::membership::ranges;

use crate::admin::node::setup::{Flags, Setup};
use crate::output;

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
    /// The node of the member in `data_dir`, if one is wanted.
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
