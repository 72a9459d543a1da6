//! The configuration of wasmtime's engines.
//!
//! An engine that supports WASI 0.3 makes every call into or out of a guest slower, so components that do not need it run in a second
//! engine (`docs/decisions/0009-two-engines.md`).

use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, Strategy,
    WasmBacktraceDetails, WasmFeatures,
};

/// Written pages that are reset and kept in a slot when its instance ends, which saves the next instance their page faults. A request
/// to StarlingMonkey writes most of this. The node pays for it in every slot that such a guest has used.
const KEPT_MEMORY_BYTES: usize = 1 << 20;
/// The same where the kernel cannot tell which pages were written (before Linux 6.7): all of these are set back every time.
const BLINDLY_KEPT_BYTES: usize = 64 * 1024;
/// The same for tables.
const KEPT_TABLE_BYTES: usize = 4096;
/// Tables of a live component on average: its own, and that of its shims.
pub(crate) const TABLES: u32 = 3;
/// Core instances of one component at most. Interpreters come as some dozens of libraries.
const CORE_INSTANCES_MAX: u32 = 256;
/// Linear memories of one component at most; composed components have one each.
pub(crate) const MEMORIES_MAX: u32 = 16;
/// Tables of one component at most.
const TABLES_MAX: u32 = 32;
/// Elements of a table at most: enough for all the functions that an artifact may have.
pub(crate) const TABLE_ELEMENTS: usize = 1 << 18;
/// One linear memory: all that 32 bits reach.
pub(crate) const MEMORY_BYTES: usize = 4 << 30;
/// The host's record of one instance at most. It reserves 32 bytes for each function that is in a table.
const INSTANCE_BYTES: usize = (1 << 20) + 32 * TABLE_ELEMENTS;
/// Stacks for each unit of weight with [`Abi::Async`]. A part lets no task in while one is blocked in it, so an instance needs
/// one for each of its nested components, and one to hand them what they wait for.
const ASYNC_STACKS: u32 = 2;
/// Wasmtime's default features. They are listed so that an upgrade enables nothing that the memory limit does not count, such as
/// error contexts or the stacks of continuations.
pub(crate) const FEATURES: WasmFeatures =
    WasmFeatures::WASM3.union(WasmFeatures::COMPONENT_MODEL).union(WasmFeatures::CM_ASYNC);

/// How many engines a process may come to have, each with pools of its own.
pub(crate) const ENGINES: u64 = 2;

/// Which canonical ABI of the component model an engine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abi {
    /// The synchronous one alone, which is all that WASI 0.2 has.
    Sync,
    /// Tasks, streams and futures too, as WASI 0.3 has them.
    Async,
}

impl Abi {
    pub(crate) fn of(engine: &Engine) -> Self {
        if engine.get_concurrency_support() { Self::Async } else { Self::Sync }
    }
}

/// An engine with room for so many live instances.
pub(crate) fn engine(abi: Abi, live_instances: u32) -> wasmtime::Result<Engine> {
    Engine::new(&config(abi, live_instances))
}

/// The configuration of such an engine.
pub(crate) fn config(abi: Abi, live_instances: u32) -> Config {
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
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_are_the_defaults_of_wasmtime() {
        assert_eq!(Engine::default().get_wasm_features(), FEATURES);
    }
}
