//! The engines of this process, and which of them a component runs in.
//!
//! An engine that can run WASI 0.3 keeps a task for every call into a guest and out of it, whichever guest that is. So
//! components that need no such thing have an engine without it (`docs/decisions/0009-two-engines.md`).

use std::hash::Hash;
use std::sync::{Mutex, OnceLock, PoisonError};

use wasmtime::component::{Component, InstancePre, Linker};
use wasmtime::error::Context as _;
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, Module, PoolingAllocationConfig, Strategy,
    WasmBacktraceDetails, WasmFeatures,
};

use super::guest::Guest;
use super::preview1::{self, ModuleGuest};
use super::{adapt, offer};

/// Written pages of a slot that are set back and kept instead of given to the kernel when its instance ends: all that a small guest
/// or a JavaScript engine writes for a request, and what makes a fresh instance for each half as expensive.
const KEPT_MEMORY_BYTES: usize = 256 * 1024;
/// The same where the kernel cannot tell which pages were written (before Linux 6.7): all of these are set back every time.
const BLINDLY_KEPT_BYTES: usize = 64 * 1024;
/// The same for tables.
const KEPT_TABLE_BYTES: usize = 4096;
/// Tables of a live component on average: its own, and that of its shims.
pub(super) const TABLES: u32 = 3;
/// Core instances of one component at most. Interpreters come as some dozens of libraries.
const CORE_INSTANCES_MAX: u32 = 256;
/// Linear memories of one component at most; composed components have one each.
pub(super) const MEMORIES_MAX: u32 = 16;
/// Tables of one component at most.
const TABLES_MAX: u32 = 32;
/// Elements of a table at most: enough for all the functions that an artifact may have.
pub(super) const TABLE_ELEMENTS: usize = 1 << 18;
/// One linear memory: all that 32 bits reach.
pub(super) const MEMORY_BYTES: usize = 4 << 30;
/// The host's record of one instance at most. It reserves 32 bytes for each function that is in a table.
const INSTANCE_BYTES: usize = (1 << 20) + 32 * TABLE_ELEMENTS;
/// Stacks for each unit of weight with [`Abi::Async`]. A part lets no task in while one is blocked in it, so an instance needs
/// one for each of its [`super::parts`], and one to hand them what they wait for.
const ASYNC_STACKS: u32 = 2;
/// Wasmtime's default features. They are listed so that an upgrade enables nothing that the memory limit does not count, such as
/// error contexts or the stacks of continuations.
pub(super) const FEATURES: WasmFeatures =
    WasmFeatures::WASM3.union(WasmFeatures::COMPONENT_MODEL).union(WasmFeatures::CM_ASYNC);

/// How many engines a process may come to have, each with pools of its own.
pub(super) const ENGINES: u64 = 2;

/// Which canonical ABI of the component model an engine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abi {
    /// The synchronous one alone, which is all that WASI 0.2 has.
    Sync,
    /// Tasks, streams and futures too, as WASI 0.3 has them.
    Async,
}

impl Abi {
    pub(super) fn of(engine: &Engine) -> Self {
        if engine.get_concurrency_support() { Self::Async } else { Self::Sync }
    }
}

/// The engines of this process, each within the linker of what it offers.
pub(super) struct Engines {
    live_instances: u32,
    synchronous: Linker<Guest>,
    /// For core modules, in the synchronous engine.
    preview1: wasmtime::Linker<ModuleGuest>,
    /// Made for the first component that needs it.
    asynchronous: OnceLock<Linker<Guest>>,
    /// Held meanwhile: there may be no room for its pools twice.
    making: Mutex<()>,
}

impl Engines {
    /// Each has room for so many live instances.
    pub(super) fn new(live_instances: u32) -> wasmtime::Result<Self> {
        let synchronous = offer::linker(&engine(Abi::Sync, live_instances)?)?;
        let preview1 = preview1::linker(synchronous.engine())?;
        Ok(Self {
            live_instances,
            synchronous,
            preview1,
            asynchronous: OnceLock::new(),
            making: Mutex::default(),
        })
    }

    /// Differs between processes that cannot run each other's compiled code.
    pub(super) fn compatibility(&self) -> impl Hash {
        (adapt::REVISION, self.synchronous.engine().precompile_compatibility_hash())
    }

    /// Links a loaded core module to WASI preview 1.
    pub(super) fn link_module(
        &self,
        module: &Module,
    ) -> wasmtime::Result<wasmtime::InstancePre<ModuleGuest>> {
        self.preview1.instantiate_pre(module)
    }

    /// Links a loaded component to everything but an instance.
    pub(super) fn link(&self, component: &Component) -> wasmtime::Result<InstancePre<Guest>> {
        self.linker(Abi::of(component.engine()))?.instantiate_pre(component)
    }

    /// Makes every guest that runs give way.
    pub(super) fn increment_epoch(&self) {
        let made = std::iter::once(&self.synchronous).chain(self.asynchronous.get());
        made.for_each(|linker| linker.engine().increment_epoch());
    }

    /// The linker of an engine, which is started on first use.
    pub(super) fn linker(&self, abi: Abi) -> wasmtime::Result<&Linker<Guest>> {
        if abi == Abi::Sync {
            return Ok(&self.synchronous);
        }
        let _making = self.making.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(made) = self.asynchronous.get() {
            return Ok(made);
        }
        let engine = engine(abi, self.live_instances);
        let linker = offer::linker(&engine.context("the engine for WASI 0.3 cannot start")?)?;
        Ok(self.asynchronous.get_or_init(|| linker))
    }
}

/// An engine with room for so many live instances.
pub(super) fn engine(abi: Abi, live_instances: u32) -> wasmtime::Result<Engine> {
    let sees_writes = PoolingAllocationConfig::is_pagemap_scan_available();
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(live_instances)
        .total_core_instances(live_instances.saturating_mul(CORE_INSTANCES_MAX))
        .total_memories(live_instances)
        .total_gc_heaps(live_instances)
        .total_tables(live_instances.saturating_mul(TABLES))
        .total_stacks(live_instances.saturating_mul(if abi == Abi::Async { ASYNC_STACKS } else { 1 }))
        .max_core_instances_per_component(CORE_INSTANCES_MAX)
        .max_memories_per_component(MEMORIES_MAX)
        .max_tables_per_component(TABLES_MAX)
        .max_memories_per_module(MEMORIES_MAX)
        .max_tables_per_module(TABLES_MAX)
        .max_component_instance_size(INSTANCE_BYTES)
        .max_core_instance_size(INSTANCE_BYTES)
        .max_memory_size(MEMORY_BYTES)
        .table_elements(TABLE_ELEMENTS)
        .linear_memory_keep_resident(if sees_writes { KEPT_MEMORY_BYTES } else { BLINDLY_KEPT_BYTES })
        .table_keep_resident(KEPT_TABLE_BYTES)
        .pagemap_scan(Enabled::Auto);
    let mut config = Config::new();
    config
        .strategy(Strategy::Cranelift)
        .allocation_strategy(InstanceAllocationStrategy::Pooling(pool))
        .wasm_features(!FEATURES, false)
        .epoch_interruption(true)
        .concurrency_support(abi == Abi::Async)
        // Source lines in backtraces, where a component brings them.
        .wasm_backtrace_details(WasmBacktraceDetails::Enable);
    Engine::new(&config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::code::Code;
    use crate::precompile::precompile;

    #[test]
    fn features_are_the_defaults_of_wasmtime() {
        assert_eq!(Engine::default().get_wasm_features(), FEATURES);
    }

    #[test]
    fn a_component_has_the_engine_that_it_needs_and_no_other_is_made() {
        let engines = Engines::new(1).unwrap();
        let abi = |text: &str| {
            let component = Code::from_text(&engines, text).component();
            engines.link(&component).unwrap();
            Abi::of(component.engine())
        };
        let clock = |version: &str| {
            let now = r#"(instance (export "now" (func (result u64))))"#;
            format!(r#"(component (import "wasi:clocks/monotonic-clock@{version}" {now}))"#)
        };
        assert_eq!(abi(&clock("0.2.0")), Abi::Sync);
        assert!(engines.asynchronous.get().is_none());
        assert_eq!(abi(&clock("0.3.0")), Abi::Async, "though the function is synchronous");
        assert_eq!(abi("(component (component (core func (canon waitable-set.new))))"), Abi::Async);
    }

    #[test]
    fn compiled_code_can_be_interrupted_in_the_middle_of_filling_its_memory() {
        let fill =
            "(func $fill (memory.fill (i32.const 0) (i32.const 1) (i32.const 0x1000000))) (start $fill)";
        let text = format!("(component (core module (memory 256) {fill}) (core instance (instantiate 0)))");
        let engines = Engines::new(1).unwrap();
        let component = Code::from_text(&engines, &text).component();
        let mut store = wasmtime::Store::new(component.engine(), 0);
        store.epoch_deadline_callback(|mut looks| {
            *looks.data_mut() += 1;
            Ok(wasmtime::UpdateDeadline::Continue(0))
        });
        Linker::new(component.engine()).instantiate(&mut store, &component).unwrap();
        assert!(*store.data() >= 64, "{} times in 16 MiB", store.data());
    }

    #[test]
    fn only_few_elements_may_be_passive() {
        let compile = |place: &str, count| {
            let module = format!("(table 2000 funcref) (func) (elem {place} func {})", "0 ".repeat(count));
            precompile(&wat::parse_str(format!("(component (core module {module}))")).unwrap())
        };
        assert!(compile("", 1023).is_ok() && compile("(i32.const 0)", 2000).is_ok());
        assert!(compile("", 1024).unwrap_err().to_string().contains("1025 passive elements"));
    }
}
