//! How the command line says that something went wrong: what, why, and what to do next.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::Error;
use isopod_control::run::{RunError, StartError};
use isopod_node::proxy;

use crate::logging;

/// Prints the error with its causes, one line each, and returns the exit code 1.
pub(crate) fn report(error: &Error) -> ExitCode {
    let causes = sentences(error);
    for (index, cause) in causes.iter().enumerate() {
        logging::tell(format_args!("{}{cause}", if index == 0 { "error: " } else { "  because: " }));
    }
    if let Some(advice) = advice(error) {
        logging::tell(format_args!("  try: {advice}"));
    }
    ExitCode::FAILURE
}

/// What went wrong and why, each said once. An answer of the API says what it says in its message; the client library
/// shows all of the answer, and then again.
fn sentences(error: &Error) -> Vec<String> {
    let mut said: Vec<String> = Vec::new();
    for cause in error.chain() {
        match cause.downcast_ref::<kube::Error>() {
            Some(kube::Error::Api(status)) => {
                said.push(status.message.clone());
                break;
            }
            _ => said.push(cause.to_string()),
        }
    }
    said.dedup();
    said
}

/// The next step, where the cause tells it.
fn advice(error: &Error) -> Option<String> {
    error.chain().find_map(|cause| {
        if cause.downcast_ref::<StartError>().is_some_and(StartError::is_damaged) {
            return Some("to put the file back from a backup, or `isopod snapshot restore` into an empty folder: no other member has this one's data".to_owned());
        }
        if cause.downcast_ref::<RunError>().is_some_and(RunError::wants_reseed) {
            return Some("another machine, or when this one is sound again `isopod server` with --reseed, which fetches the data again from the other members".to_owned());
        }
        if let Some((option, address)) = listener(cause) {
            return another_address(option, address, cause.source()?.downcast_ref()?);
        }
        match cause.downcast_ref::<io::Error>()?.kind() {
            ErrorKind::PermissionDenied => Some("a folder that this user may use".to_owned()),
            ErrorKind::AddrInUse => Some("to stop the program that listens there".to_owned()),
            _ => None,
        }
    })
}

/// The address that could not be listened on, and the option that names it.
fn listener(cause: &(dyn std::error::Error + 'static)) -> Option<(&'static str, SocketAddr)> {
    if let Some(StartError::Listen { address, for_members, .. }) = cause.downcast_ref() {
        return Some((if *for_members { "--peer-listen" } else { "--listen" }, *address));
    }
    let proxy::Error::Ingress { address, .. } = cause.downcast_ref()?;
    Some(("--ingress", *address))
}

fn another_address(option: &str, address: SocketAddr, why: &io::Error) -> Option<String> {
    let any = SocketAddr::new(address.ip(), 0);
    match why.kind() {
        ErrorKind::AddrInUse => Some(format!(
            "another address, as {option} {any} (0 = any free port), or stop the program that listens there"
        )),
        ErrorKind::PermissionDenied => Some(format!(
            "a port from 1024 on, as {option} {any} (0 = any free port), or let every user have this one: sysctl net.ipv4.ip_unprivileged_port_start={}",
            address.port()
        )),
        _ => None,
    }
}
