//! `isopod completion`: prints a shell completion script.

use std::io::Write as _;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::output::Stdout;

/// Arguments of `completion`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The shell to generate the script for
    shell: Shell,
}

/// Prints the script for the shell.
pub(crate) fn run<C: CommandFactory>(args: &Args) -> anyhow::Result<()> {
    // The generator panics if its writer fails.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut C::command(), "isopod", &mut script);
    Ok(Stdout.write_all(&script)?)
}
