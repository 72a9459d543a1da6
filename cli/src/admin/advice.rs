//! Suggests a remedy for errors of the control plane and the node.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use isopod_control::run::{RunError, SetupError, StartError};

/// The remedy for one cause in an error's chain, if there is a known one.
pub(super) fn for_cause(cause: &(dyn Error + 'static)) -> Option<String> {
    if start_error(cause).is_some_and(StartError::is_damaged) {
        return Some("restore the file from a backup, or run `isopod member reset` and then `isopod backup restore` or `isopod snapshot restore`; no other member has this data".to_owned());
    }
    if cause.downcast_ref::<RunError>().is_some_and(RunError::wants_reseed) {
        return Some("replace or repair this machine, then run `isopod server` with --reseed to fetch the data from the other members".to_owned());
    }
    if let Some((flag, address)) = listener(cause) {
        return another_address(flag, address, cause.source()?.downcast_ref()?);
    }
    match cause.downcast_ref::<io::Error>()?.kind() {
        ErrorKind::PermissionDenied => Some("use a directory that this user can write to".to_owned()),
        ErrorKind::AddrInUse => Some("stop the program that is listening there".to_owned()),
        _ => None,
    }
}

fn start_error<'a>(cause: &'a (dyn Error + 'static)) -> Option<&'a StartError> {
    match cause.downcast_ref()? {
        SetupError::Start(error) => Some(error),
        _ => None,
    }
}

/// The address that could not be bound, and the flag that sets it.
fn listener(cause: &(dyn Error + 'static)) -> Option<(&'static str, SocketAddr)> {
    if let Some(StartError::Listen { address, for_members, .. }) = start_error(cause) {
        return Some((if *for_members { "--peer-listen" } else { "--listen" }, *address));
    }
    let isopod_proxy::Error::Ingress { address, .. } = cause.downcast_ref()?;
    Some(("--ingress", *address))
}

fn another_address(flag: &str, address: SocketAddr, error: &io::Error) -> Option<String> {
    let any = SocketAddr::new(address.ip(), 0);
    match error.kind() {
        ErrorKind::AddrInUse => Some(format!(
            "use another address, such as {flag} {any} (0 = any free port), or stop the program that is listening there"
        )),
        ErrorKind::PermissionDenied => Some(format!(
            "use a port above 1023, such as {flag} {any} (0 = any free port), or allow this one: sysctl net.ipv4.ip_unprivileged_port_start={}",
            address.port()
        )),
        _ => None,
    }
}
