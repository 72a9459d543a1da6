//! The engines of this process, and which of them a component runs in.
//!
//! An engine that can run WASI 0.3 keeps a task for every call into a guest and out of it, whichever guest that is. So
//! components that need no such thing have an engine without it (`docs/decisions/0009-two-engines.md`).

use std::hash::Hash;
use std::sync::{Mutex, OnceLock, PoisonError};

use isopod_spec::component::{Outline, inspect};
use wasmparser::{ElementItems, ElementKind, Parser, Payload};
use wasmtime::component::{Component, InstancePre, Linker};
use wasmtime::error::Context as _;
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, OutOfMemory, PoolingAllocationConfig, Strategy,
    WasmBacktraceDetails, WasmFeatures,
};

use super::guest::Guest;
use super::{adapt, offer, parts};

/// Written pages of a slot that are set back and kept instead of given to the kernel when its instance ends: all that a small guest
/// or a JavaScript engine writes for a request, and what makes a fresh instance for each half as expensive.
const KEPT_MEMORY_BYTES: usize = 256 * 1024;
/// The same where the kernel cannot tell which pages were written (before Linux 6.7): all of these are set back every time.
const BLINDLY_KEPT_BYTES: usize = 64 * 1024;
/// The same for tables.
const KEPT_TABLE_BYTES: usize = 4096;
/// Tables of a live component on average: its own, and that of its shims.
const TABLES: u32 = 3;
/// Core instances of one component at most. Interpreters come as some dozens of libraries.
const CORE_INSTANCES_MAX: u32 = 256;
/// Linear memories of one component at most; composed components have one each.
pub(super) const MEMORIES_MAX: u32 = 16;
/// Tables of one component at most.
const TABLES_MAX: u32 = 32;
/// Elements of a table at most. JavaScript engines need more than 20,000.
const TABLE_ELEMENTS: usize = 32_768;
/// Passive element segments of a component, and their items, at most. Toolchains write none.
const PASSIVE_ELEMENTS: u64 = 1024;
/// One linear memory: all that 32 bits reach.
pub(super) const MEMORY_BYTES: usize = 4 << 30;
/// The host's record of one instance at most.
const INSTANCE_BYTES: usize = 1 << 20;
/// Stacks for each unit of [`weight`] with [`Abi::Async`]. A part lets no task in while one is blocked in it, so an instance needs
/// one for each of its [`parts`], and one to hand them what they wait for.
const ASYNC_STACKS: u32 = 2;
/// All that a guest may use, whatever wasmtime comes to turn on. Nothing would count the heap of collected objects and exceptions,
/// shared memories, error contexts, or the stacks of threads, continuations and stackful tasks. `GC` without `GC_TYPES` has no heap.
const FEATURES: WasmFeatures = WasmFeatures::WASM3
    .difference(WasmFeatures::GC_TYPES.union(WasmFeatures::EXCEPTIONS).union(WasmFeatures::THREADS))
    .union(WasmFeatures::COMPONENT_MODEL)
    .union(WasmFeatures::CM_ASYNC);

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
    /// Made for the first component that needs it.
    asynchronous: OnceLock<Linker<Guest>>,
    /// Held meanwhile: there may be no room for its pools twice.
    making: Mutex<()>,
}

impl Engines {
    /// Each has room for so many live instances.
    pub(super) fn new(live_instances: u32) -> wasmtime::Result<Self> {
        let synchronous = offer::linker(&engine(Abi::Sync, live_instances)?)?;
        Ok(Self { live_instances, synchronous, asynchronous: OnceLock::new(), making: Mutex::default() })
    }

    /// Differs between processes that cannot run each other's compiled code.
    pub(super) fn compatibility(&self) -> impl Hash {
        (adapt::REVISION, self.synchronous.engine().precompile_compatibility_hash())
    }

    /// Loads compiled code into the engine that it was compiled for; the other one refuses it by its header. May block for
    /// some milliseconds.
    pub(super) fn load(
        &self,
        deserialize: impl Fn(&Engine) -> wasmtime::Result<Component>,
    ) -> wasmtime::Result<Component> {
        deserialize(self.synchronous.engine()).or_else(|_| deserialize(self.linker(Abi::Async)?.engine()))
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

    fn linker(&self, abi: Abi) -> wasmtime::Result<&Linker<Guest>> {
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

/// Native code of a component, for the synchronous engine if that can run it. Blocks for as long as it takes.
pub(super) fn precompile(component: &[u8]) -> wasmtime::Result<Vec<u8>> {
    let outline = inspect(component)?;
    check_elements(component)?;
    let changed = adapt::in_pieces(component);
    let component = changed.as_deref().unwrap_or(component);
    let weighed = parts::weighed(component)?;
    let component = weighed.as_deref().unwrap_or(component);
    let compile = |abi| engine(abi, 1)?.precompile_component(component);
    if names_wasi_3(&outline) {
        return compile(Abi::Async);
    }
    // Its parts may still call each other asynchronously, which only their validation finds.
    match compile(Abi::Sync) {
        Err(error) if !error.is::<OutOfMemory>() => compile(Abi::Async),
        compiled => compiled,
    }
}

/// The engine copies passive elements for each core instance, and asks no limit.
fn check_elements(component: &[u8]) -> wasmtime::Result<()> {
    let mut count = 0;
    for payload in Parser::new(0).parse_all(component) {
        let Payload::ElementSection(segments) = payload? else { continue };
        for segment in segments {
            let segment = segment?;
            let items = match segment.items {
                ElementItems::Functions(items) => items.count(),
                ElementItems::Expressions(_, items) => items.count(),
            };
            count += if matches!(segment.kind, ElementKind::Passive) { 1 + u64::from(items) } else { 0 };
        }
    }
    if count > PASSIVE_ELEMENTS {
        wasmtime::bail!(
            "it has {count} passive elements, and may have {PASSIVE_ELEMENTS}: make their segments active"
        );
    }
    Ok(())
}

fn names_wasi_3(outline: &Outline) -> bool {
    let mut names = outline.imports.iter().map(|import| &import.module).chain(&outline.exports);
    names.any(|name| name.starts_with("wasi:") && name.contains("@0.3."))
}

/// For how many usual instances one of this component takes room in the pools.
pub(super) fn weight(component: &Component) -> u32 {
    let weight = component
        .resources_required()
        .map_or(MEMORIES_MAX, |needs| needs.num_memories.max(needs.num_tables.div_ceil(TABLES)));
    weight.max(1)
}

/// An engine with room for so many live instances.
fn engine(abi: Abi, live_instances: u32) -> wasmtime::Result<Engine> {
    let sees_writes = PoolingAllocationConfig::is_pagemap_scan_available();
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(live_instances)
        .total_core_instances(live_instances.saturating_mul(CORE_INSTANCES_MAX))
        .total_memories(live_instances)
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
    use super::super::cache::load_fresh;
    use super::*;

    #[test]
    fn a_component_has_the_engine_that_it_needs_and_no_other_is_made() {
        let engines = Engines::new(1).unwrap();
        let abi = |text: &str| {
            let code = precompile(&wat::parse_str(text).unwrap()).unwrap();
            let component = load_fresh(&engines, &code).unwrap();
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
        let component = load_fresh(&engines, &precompile(&wat::parse_str(text).unwrap()).unwrap()).unwrap();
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
