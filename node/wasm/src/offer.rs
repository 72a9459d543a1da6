//! The linker behind what this node offers to components (`isopod_spec::component::OFFERS`); a test compares the two.

use isopod_spec::component::{WASI_VERSION, WASI3_VERSION};
use wasmtime::Engine;
use wasmtime::component::Linker;
use wasmtime_wasi::p2::bindings::filesystem::preopens;
use wasmtime_wasi::p2::bindings::sockets::ip_name_lookup;
use wasmtime_wasi::p3::bindings as p3;
use wasmtime_wasi_config::WasiConfig;

use super::engine::Abi;
use super::guest::{Guest, HasGuest, add_environment};
use super::{excuses, fields, files, outgoing, sockets};

/// The linker behind [`OFFERS`], with WASI 0.3 if the engine can run that.
pub(super) fn linker(engine: &Engine) -> wasmtime::Result<Linker<Guest>> {
    let mut linker = Linker::new(engine);
    // Some functions are ours, in the place of wasmtime's.
    linker.allow_shadowing(true);
    add_preview_2(&mut linker)?;
    if Abi::of(engine) == Abi::Async {
        add_preview_3(&mut linker)?;
    }
    linker.allow_shadowing(false);
    wasmtime_wasi_config::add_to_linker(&mut linker, |guest: &mut Guest| {
        WasiConfig::new(&guest.grants.config)
    })?;
    Ok(linker)
}

fn add_preview_2(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    wasmtime_wasi::p2::add_to_linker_async(linker)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    add_environment(linker, WASI_VERSION)?;
    preopens::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)?;
    ip_name_lookup::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)?;
    fields::add_preview_2(linker)?;
    files::add_preview_2(linker)?;
    outgoing::add_preview_2(linker)?;
    sockets::add_preview_2(linker)
}

fn add_preview_3(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    wasmtime_wasi::p3::add_to_linker(linker)?;
    wasmtime_wasi_http::p3::add_to_linker(linker)?;
    add_environment(linker, WASI3_VERSION)?;
    p3::filesystem::preopens::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)?;
    p3::sockets::ip_name_lookup::add_to_linker::<Guest, HasGuest>(linker, |guest| guest)?;
    excuses::add_to_linker(linker)?;
    fields::add_preview_3(linker)?;
    files::add_preview_3(linker)?;
    sockets::add_preview_3(linker)
}

#[cfg(test)]
mod tests {
    use isopod_spec::component::OFFERS;

    use super::*;

    /// An item of each interface that has more than types, in the order of [`OFFERS`].
    const ITEMS: &[&[&str]] = &[
        &[
            "get-environment",
            "exit",
            "get-stderr",
            "get-stdin",
            "get-stdout",
            "terminal-input",
            "terminal-output",
            "get-terminal-stderr",
            "get-terminal-stdin",
            "get-terminal-stdout",
            "now",
            "now",
            "get-directories",
            "descriptor",
            "handle",
            "fields",
            "error",
            "poll",
            "input-stream",
            "get-insecure-random-bytes",
            "insecure-seed",
            "get-random-bytes",
            "instance-network",
            "resolve-addresses",
            "network",
            "tcp-socket",
            "create-tcp-socket",
            "udp-socket",
            "create-udp-socket",
        ],
        &[
            "get-environment",
            "exit",
            "write-via-stream",
            "read-via-stream",
            "write-via-stream",
            "terminal-input",
            "terminal-output",
            "get-terminal-stderr",
            "get-terminal-stdin",
            "get-terminal-stdout",
            "",
            "now",
            "now",
            "",
            "get-directories",
            "descriptor",
            "send",
            "fields",
            "get-insecure-random-bytes",
            "get-insecure-seed",
            "get-random-bytes",
            "resolve-addresses",
            "tcp-socket",
        ],
        &["get"],
    ];

    #[test]
    fn every_interface_named_is_in_the_linker() {
        let mut linker = linker(&Engine::default()).unwrap();
        let mut define = |interface: &str, version: &str, item: &str| {
            let mut instance = linker.instance(&format!("{interface}@{version}")).unwrap();
            instance.func_wrap(item, |_, (): ()| Ok(()))
        };
        for (offer, items) in OFFERS.iter().zip(ITEMS) {
            assert_eq!(offer.interfaces.len(), items.len());
            for (interface, item) in offer.interfaces.iter().zip(*items).filter(|(_, item)| !item.is_empty())
            {
                let defined = define(interface, offer.version, item);
                assert!(defined.is_err(), "{interface}@{}.{item} was not defined", offer.version);
            }
        }
        assert!(define("wasi:nothing/here", "0.2.0", "now").is_ok());
    }
}
