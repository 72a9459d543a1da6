//! Defines the imports that plain wasmtime lacks, such as Spin's, as functions that trap.

use std::future::ready;

use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, ResourceType};

use super::State;

/// The WASI packages that wasmtime implements.
const PROVIDED: [&str; 7] = ["cli", "clocks", "filesystem", "http", "io", "random", "sockets"];

/// Wasmtime's own version of this also replaces imports that resolve to a newer patch version.
pub(super) fn define(linker: &mut Linker<State>, component: &Component) -> wasmtime::Result<()> {
    let (engine, mut resources) = (component.engine(), Vec::new());
    for (import, imported) in component.component_type().imports(engine) {
        let ComponentItem::ComponentInstance(interface) = &imported.ty else { continue };
        let is_missing = !PROVIDED.iter().any(|package| import.starts_with(&format!("wasi:{package}/")));
        let mut instance = if is_missing { Some(linker.instance(import)?) } else { None };
        for (name, item) in interface.exports(engine) {
            match (item.ty, &mut instance) {
                (ComponentItem::ComponentFunc(function), Some(instance)) if function.async_() => {
                    instance.func_new_concurrent(name, |_, _, _, _| Box::pin(ready(trap())))?;
                }
                (ComponentItem::ComponentFunc(_), Some(instance)) => {
                    instance.func_new(name, |_, _, _, _| trap())?
                }
                // An interface that uses a resource of an earlier one must not define it again.
                (ComponentItem::Resource(resource), instance) if !resources.contains(&resource) => {
                    resources.push(resource);
                    if let Some(instance) = instance {
                        instance.resource(name, ResourceType::host::<()>(), |_, _| Ok(()))?;
                    }
                }
                _ => {}
            }
        }
    }
    Ok(())
}

fn trap() -> wasmtime::Result<()> {
    wasmtime::bail!("the guest called an import that the baseline host does not provide")
}
