//! Defines the imports that this node does not offer, as functions that trap with their name when called.

use isopod_spec::component::is_offered;
use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, LinkerInstance, ResourceType};

use crate::wasi::guest::Guest;

/// The type of the resources of missing interfaces. None is ever created.
struct Missing;

/// Wasmtime's own version of this also replaces imports that resolve to a newer patch version.
pub(super) fn define(linker: &mut Linker<Guest>, component: &Component) -> wasmtime::Result<()> {
    let engine = component.engine();
    let mut resources = Vec::new();
    for (import, imported) in component.component_type().imports(engine) {
        let is_missing = !is_offered(import);
        let ComponentItem::ComponentInstance(interface) = &imported.ty else {
            if is_missing {
                define_item(&mut linker.root(), import, import.to_owned(), &imported.ty, &mut resources)?;
            }
            continue;
        };
        for (name, item) in interface.exports(engine) {
            if is_missing {
                let full_name = format!("{import}#{name}");
                define_item(&mut linker.instance(import)?, name, full_name, &item.ty, &mut resources)?;
            } else if let ComponentItem::Resource(resource) = item.ty {
                resources.push(resource);
            }
        }
    }
    Ok(())
}

/// `resources` are those of earlier imports. An interface that only uses one must not define it again.
fn define_item(
    instance: &mut LinkerInstance<'_, Guest>,
    name: &str,
    full_name: String,
    item: &ComponentItem,
    resources: &mut Vec<ResourceType>,
) -> wasmtime::Result<()> {
    match item {
        ComponentItem::ComponentFunc(function) if function.async_() => instance
            .func_new_concurrent(name, move |_, _, _, _| Box::pin(std::future::ready(trap(&full_name)))),
        ComponentItem::ComponentFunc(_) => function(instance, name, full_name),
        ComponentItem::Resource(resource) if !resources.contains(resource) => {
            resources.push(*resource);
            instance.resource(name, ResourceType::host::<Missing>(), |_, _| Ok(()))
        }
        // Types need no definition. For anything else, linking fails and names it.
        _ => Ok(()),
    }
}

/// Defines a function of any synchronous type.
pub(super) fn function(
    instance: &mut LinkerInstance<'_, Guest>,
    name: &str,
    full_name: String,
) -> wasmtime::Result<()> {
    instance.func_new(name, move |_, _, _, _| trap(&full_name))
}

fn trap(name: &str) -> wasmtime::Result<()> {
    wasmtime::bail!(
        "called {name}, which this node does not provide; `isopod inspect` lists the missing imports"
    )
}
