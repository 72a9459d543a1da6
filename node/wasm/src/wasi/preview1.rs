//! Core modules of WASI preview 1, run on wasmtime-wasi's own host with the grants and limits of a component.
//!
//! The host keeps no state in guest memory. Only the functions that a limit applies to are wrapped or replaced.

mod files;
mod readdir;

use std::sync::Arc;

use wasmtime::error::Context as _;
use wasmtime::{Caller, Engine, Extern, InstancePre, Linker, Store, UpdateDeadline, Val, ValType};
use wasmtime_wasi::p1::types::Errno;
use wasmtime_wasi::p1::wasi_snapshot_preview1::{self as abi, WasiSnapshotPreview1 as _};
use wasmtime_wasi::p1::{self, WasiP1Ctx};
use wasmtime_wasi::{I32Exit, WasiView as _, p0};
use wiggle::GuestMemory;

use self::files::Files;
use crate::resources::memory::MemoryLimit;
use crate::wasi::guest::permissions;
use crate::wasi::guest::{CALL_BYTES, Grants, HANDLES};

/// The entry point of a command.
pub(crate) const START: &str = "_start";
/// The import module names. The functions replaced here have the same signature in both.
pub(crate) const MODULES: [&str; 2] = ["wasi_snapshot_preview1", "wasi_unstable"];
/// Bytes in one read or write, as in stock wasmtime. Programs read whole files in one call, and a larger call fails.
const TRANSFER_BYTES: usize = 128 << 20;

/// The host's side of one instance.
pub(crate) struct ModuleGuest {
    pub(crate) memory: MemoryLimit,
    wasi: WasiP1Ctx,
    files: Files,
}

/// A store for a new instance. Fails if a mount cannot be opened.
pub(crate) fn store(engine: &Engine, grants: &Arc<Grants>) -> wasmtime::Result<Store<ModuleGuest>> {
    let mut builder = grants.wasi();
    builder.args(&grants.args);
    for variable in grants.env.iter() {
        builder.env(&variable.0, &variable.1);
    }
    for mount in &grants.mounts {
        builder
            .preopened_dir(&mount.host_path, &mount.guest_path, permissions(mount.access))
            .with_context(|| format!("cannot open {}", mount.host_path.display()))?;
    }
    let mut wasi = builder.build_p1();
    wasi.ctx().table.set_max_capacity(HANDLES);
    let files = Files::new(&mut wasi, grants.descriptors.clone())?;
    let mut memory = MemoryLimit::new(grants.memory_limit_bytes, grants.meter.clone());
    memory.has_long_copies = true;
    let mut store = Store::new(engine, ModuleGuest { memory, wasi, files });
    store.limiter_async(|guest| &mut guest.memory);
    store.set_hostcall_fuel(CALL_BYTES);
    store.set_epoch_deadline(1);
    store.epoch_deadline_callback(|_| Ok(UpdateDeadline::Yield(1)));
    Ok(store)
}

/// Runs a command to completion. The entry point's return value is not an exit code.
pub(crate) async fn run(
    module: &InstancePre<ModuleGuest>,
    store: &mut Store<ModuleGuest>,
) -> wasmtime::Result<()> {
    let instance = module.instantiate_async(&mut *store).await?;
    let start = instance.get_func(&mut *store, START).context("the export `_start` is not a function")?;
    let mut results = vec![Val::I32(0); start.ty(&*store).results().len()];
    start.call_async(store, &[], &mut results).await
}

/// Everything that a module can import.
pub(crate) fn linker(engine: &Engine) -> wasmtime::Result<Linker<ModuleGuest>> {
    let mut linker = Linker::<ModuleGuest>::new(engine);
    p1::add_to_linker_async(&mut linker, |guest| &mut guest.wasi)?;
    p0::add_to_linker_async(&mut linker, |guest| &mut guest.wasi)?;
    linker.allow_shadowing(true);
    for module in MODULES {
        // Wasmtime traps for codes from 126, which containers use like any other.
        linker.func_wrap(module, "proc_exit", |code: i32| -> wasmtime::Result<()> {
            Err(I32Exit(code & 0xff).into())
        })?;
        files::add_to_linker(&mut linker, module)?;
        add_transfers(&mut linker, module)?;
        add_sockets(&mut linker, module)?;
    }
    Ok(linker)
}

/// The memory and state of the calling instance, which may pass `bytes` to the host in this call.
fn enter<'a>(
    caller: &'a mut Caller<'_, ModuleGuest>,
    bytes: usize,
) -> wasmtime::Result<(GuestMemory<'a>, &'a mut ModuleGuest)> {
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    let (memory, guest) = memory.context("missing required memory export")?.data_and_store_mut(caller);
    guest.wasi.set_hostcall_fuel(bytes);
    Ok((GuestMemory::Unshared(memory), guest))
}

/// Wasmtime's reads and writes, with [`TRANSFER_BYTES`] instead of [`CALL_BYTES`].
fn add_transfers(linker: &mut Linker<ModuleGuest>, module: &str) -> wasmtime::Result<()> {
    macro_rules! forward {
        ($name:ident($($arg:ident),*)) => {
            linker.func_wrap_async(module, stringify!($name), |mut caller, ($($arg),*)| {
                Box::new(async move {
                    let (mut memory, guest) = enter(&mut caller, TRANSFER_BYTES)?;
                    abi::$name(&mut guest.wasi, &mut memory, $($arg),*).await
                })
            })?
        };
    }
    forward!(fd_read(fd, buffers, count, result));
    forward!(fd_write(fd, buffers, count, result));
    forward!(fd_pread(fd, buffers, count, offset, result));
    forward!(fd_pwrite(fd, buffers, count, offset, result));
    Ok(())
}

/// Preview 1 cannot create a socket. Wasmtime returns the same errors, but also writes a warning to the node's log for
/// each call, which a guest could flood.
fn add_sockets(linker: &mut Linker<ModuleGuest>, module: &str) -> wasmtime::Result<()> {
    for (name, arity) in [("sock_accept", 3), ("sock_recv", 6), ("sock_send", 5), ("sock_shutdown", 2)] {
        let ty = wasmtime::FuncType::new(linker.engine(), vec![ValType::I32; arity], [ValType::I32]);
        linker.func_new(module, name, ty, |caller, params, results| {
            let is_open = params[0].i32().is_some_and(|fd| caller.data().files.is_open(fd));
            results[0] = Val::I32(if is_open { Errno::Notsock } else { Errno::Badf } as i32);
            Ok(())
        })?;
    }
    Ok(())
}
