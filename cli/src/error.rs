//! Prints a command's error: the failed operation, its causes, and a remedy if one is known.

use std::process::ExitCode;

use crate::client::NotRunning;
use crate::output;

/// Suggests a remedy for one cause in an error's chain.
pub(crate) type Advice = fn(&(dyn std::error::Error + 'static)) -> Option<String>;

/// Prints the error, if there is one, and returns the process's exit code.
pub(crate) fn exit_code(outcome: anyhow::Result<()>, advice: Advice) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    print(&error);
    if let Some(advice) = error.chain().find_map(advice) {
        output::note(format_args!("  try: {advice}"));
    }
    ExitCode::FAILURE
}

/// Prints the error and its causes, one per line.
pub(crate) fn print(error: &anyhow::Error) {
    for (index, cause) in causes(error).iter().enumerate() {
        output::note(format_args!("{}{cause}", if index == 0 { "error: " } else { "  because: " }));
    }
}

/// The cause, if it is a local cluster that is not running.
pub(crate) fn not_running(error: &anyhow::Error) -> Option<&NotRunning> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// The messages of the chain, without duplicates. For an API error only the message is used, not the whole Status.
pub(crate) fn causes(error: &anyhow::Error) -> Vec<String> {
    if let Some(not_running) = not_running(error) {
        return vec![not_running.to_string()];
    }
    let mut messages: Vec<String> = Vec::new();
    for cause in error.chain() {
        match cause.downcast_ref::<kube::Error>() {
            Some(kube::Error::Api(status)) => {
                messages.push(status.message.clone());
                break;
            }
            // It only repeats its source.
            Some(kube::Error::Service(_)) => {}
            _ => messages.push(cause.to_string()),
        }
    }
    messages.dedup();
    messages
}
