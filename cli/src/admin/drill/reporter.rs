//! Prints the progress of a drill.

use std::time::Instant;

use anyhow::Context as _;

use crate::admin::progress::step;
use crate::output;

/// Prints steps and timestamped lines.
#[derive(Clone, Copy)]
pub(super) struct Reporter {
    pub(super) started: Instant,
    /// Nothing but the result goes to standard output.
    pub(super) quiet: bool,
}

impl Reporter {
    pub(super) async fn step<T>(
        self,
        what: &str,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        if self.quiet {
            return work.await.with_context(|| format!("cannot {what}"));
        }
        step(what, work).await
    }

    pub(super) fn line(self, text: &str) -> anyhow::Result<()> {
        self.print(&format!("\n{:6.1} s  {text}", self.started.elapsed().as_secs_f64()))
    }

    pub(super) fn detail(self, text: &str) -> anyhow::Result<()> {
        self.print(&format!("          {text}"))
    }

    fn print(self, text: &str) -> anyhow::Result<()> {
        if self.quiet {
            output::note(format_args!("{text}"));
            return Ok(());
        }
        output::line(text)
    }
}
