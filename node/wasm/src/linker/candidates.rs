//! Adapts the WASI 0.2 release candidates of 2023, which Spin's SDK 2 and its stock file server use.
//!
//! [`crate::compile::aliases`] has renamed their imports, so they resolve to the released interfaces. This replaces the
//! functions that differ, in a copy of the linker for one component.

mod http;

use isopod_spec::component::{
    CANDIDATE_2023_10_18, CANDIDATE_2023_11_10, CANDIDATE_2023_12_05, WASI_VERSION,
};
use wasmtime::component::{Linker, LinkerInstance, Resource, ResourceType};
use wasmtime_wasi::clocks::WasiClocksView as _;
use wasmtime_wasi::p2::DynPollable;
use wasmtime_wasi::p2::bindings::clocks::monotonic_clock::Host as _;
use wasmtime_wasi::p2::bindings::io::{error, poll};

use super::stubs;
use crate::wasi::files;
use crate::wasi::guest::Guest;

type Interface<'a, 'b> = &'a mut LinkerInstance<'b, Guest>;

/// Functions that the release dropped, by interface.
const REMOVED: &[(&str, &[&str])] = &[
    ("wasi:io/streams", &["output-stream.forward"]),
    ("wasi:sockets/tcp", &["tcp-socket.ipv6-only", "tcp-socket.set-ipv6-only"]),
    ("wasi:sockets/udp", &["udp-socket.ipv6-only", "udp-socket.set-ipv6-only"]),
    (
        "wasi:filesystem/types",
        &[
            "descriptor.access-at",
            "descriptor.change-directory-permissions-at",
            "descriptor.change-file-permissions-at",
            "descriptor.lock-exclusive",
            "descriptor.lock-shared",
            "descriptor.try-lock-exclusive",
            "descriptor.try-lock-shared",
            "descriptor.unlock",
        ],
    ),
];

wasmtime::component::flags! {
    Modes {
        #[component(name = "readable")]
        const READABLE;
        #[component(name = "writable")]
        const WRITABLE;
        #[component(name = "executable")]
        const EXECUTABLE;
    }
}

/// The interface and the candidate of an import that needs adapting.
pub(super) fn parse(import: &str) -> Option<(&str, &str)> {
    let candidates = [CANDIDATE_2023_10_18, CANDIDATE_2023_11_10, CANDIDATE_2023_12_05];
    import.split_once('@').filter(|(_, version)| candidates.contains(version))
}

/// Adapts one import. The linker must allow shadowing.
pub(super) fn adapt(linker: &mut Linker<Guest>, name: &str, candidate: &str) -> wasmtime::Result<()> {
    let interface = &mut linker.instance(&format!("{name}@{WASI_VERSION}"))?;
    for method in REMOVED.iter().filter(|(owner, _)| *owner == name).flat_map(|(_, methods)| *methods) {
        stubs::function(interface, &format!("[method]{method}"), format!("{name}#{method}"))?;
    }
    match (candidate, name) {
        (CANDIDATE_2023_10_18, "wasi:io/poll") => poll(interface),
        (CANDIDATE_2023_10_18, "wasi:io/streams") => streams(interface),
        (CANDIDATE_2023_10_18, "wasi:clocks/monotonic-clock") => clock(interface),
        (CANDIDATE_2023_10_18, "wasi:filesystem/types") => filesystem(interface),
        (CANDIDATE_2023_10_18, "wasi:http/types") => http::october_types(interface),
        (CANDIDATE_2023_10_18, "wasi:http/outgoing-handler") => http::october_handler(interface),
        (CANDIDATE_2023_11_10, "wasi:http/types") => http::november_types(interface),
        _ => Ok(()),
    }
}

fn poll(interface: Interface<'_, '_>) -> wasmtime::Result<()> {
    interface.func_wrap_async("poll-list", |mut store, (all,): (Vec<Resource<DynPollable>>,)| {
        Box::new(async move { Ok((poll::Host::poll(&mut store.data_mut().table, all).await?,)) })
    })?;
    interface.func_wrap_async("poll-one", |mut store, (one,): (Resource<DynPollable>,)| {
        Box::new(async move { poll::HostPollable::block(&mut store.data_mut().table, one).await })
    })
}

/// The resource `error` has since moved to an interface of its own.
fn streams(interface: Interface<'_, '_>) -> wasmtime::Result<()> {
    interface.resource("error", ResourceType::host::<error::Error>(), |mut store, rep| {
        error::HostError::drop(&mut store.data_mut().table, Resource::new_own(rep))
    })?;
    interface.func_wrap("[method]error.to-debug-string", |mut store, (error,)| {
        Ok((error::HostError::to_debug_string(&mut store.data_mut().table, error)?,))
    })
}

fn clock(interface: Interface<'_, '_>) -> wasmtime::Result<()> {
    interface.func_wrap("subscribe", |mut store, (when, is_absolute): (u64, bool)| {
        let mut clocks = store.data_mut().clocks();
        Ok((if is_absolute { clocks.subscribe_instant(when) } else { clocks.subscribe_duration(when) }?,))
    })
}

/// `open-at` took permissions for a new file, which hosts did not apply.
fn filesystem(interface: Interface<'_, '_>) -> wasmtime::Result<()> {
    interface.func_wrap_async(
        "[method]descriptor.open-at",
        |mut store, (directory, path_flags, path, open_flags, flags, _): (_, _, _, _, _, Modes)| {
            let arguments = (directory, path_flags, path, open_flags, flags);
            Box::new(async move { Ok((files::open_2(store.data_mut(), arguments).await?,)) })
        },
    )
}
