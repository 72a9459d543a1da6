//! Prints the steps of a command, each with its duration.

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressStyle};

use crate::output;

/// Without a terminal, a step that takes longer than this is announced before it finishes.
const LONG: Duration = Duration::from_secs(1);

/// Runs a step, with a spinner on a terminal, then prints its result and duration.
pub(crate) async fn step<T>(what: &str, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let started = Instant::now();
    let spinner = std::io::stdout().is_terminal().then(|| {
        let style = ProgressStyle::with_template("{spinner} {msg} {elapsed}").expect("a fixed template");
        let bar = ProgressBar::new_spinner().with_style(style).with_message(what.to_owned());
        bar.enable_steady_tick(Duration::from_millis(100));
        bar
    });
    let mut work = pin!(work);
    let outcome = match tokio::time::timeout(LONG, work.as_mut()).await {
        Ok(outcome) => outcome,
        Err(_) => {
            if spinner.is_none() {
                output::line(format_args!("...   {:6.3} s  {what}", started.elapsed().as_secs_f64()))?;
            }
            work.await
        }
    };
    if let Some(spinner) = spinner {
        spinner.finish_and_clear();
    }
    let elapsed = started.elapsed().as_secs_f64();
    match &outcome {
        Ok(_) => output::line(format_args!("ok    {elapsed:6.3} s  {what}"))?,
        Err(_) => output::line(format_args!("FAIL  {elapsed:6.3} s  {what}"))?,
    }
    outcome.with_context(|| format!("cannot {what}"))
}
