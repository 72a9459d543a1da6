//! Compiled code as the compiler hands it to the node: wasmtime's ELF image followed by a three-byte trailer.
//!
//! The trailer holds what the node must know and wasmtime does not report, so the node never parses WebAssembly.
//! The format's version is [`crate::compile::rewrite::REVISION`].

use std::path::Path;

use isopod_spec::component::Form;
use wasmtime::Module;
use wasmtime::component::Component;

use crate::engine::{Abi, MEMORIES_MAX, TABLES};
use crate::linker::Engines;

/// The properties of a binary that the compiler detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) form: Form,
    pub(crate) abi: Abi,
    /// Whether it uses garbage-collected objects or exceptions.
    pub(crate) has_gc_heap: bool,
}

impl Trailer {
    pub(crate) fn encode(self) -> [u8; 3] {
        [self.form == Form::CoreModule, self.abi == Abi::Async, self.has_gc_heap].map(u8::from)
    }

    fn decode(code: &[u8]) -> wasmtime::Result<Self> {
        let Some(&[form @ 0..=1, abi @ 0..=1, heap @ 0..=1]) = code.last_chunk() else {
            wasmtime::bail!("the compiled code is incomplete");
        };
        Ok(Self {
            form: if form == 1 { Form::CoreModule } else { Form::Component },
            abi: if abi == 1 { Abi::Async } else { Abi::Sync },
            has_gc_heap: heap == 1,
        })
    }
}

/// Code that is loaded into an engine.
pub(crate) struct Code {
    pub(crate) binary: Binary,
    pub(crate) has_gc_heap: bool,
}

/// A component or a core module.
pub(crate) enum Binary {
    Component(Component),
    Module(Module),
}

impl Code {
    /// Loads `code` into the engine it was compiled for. Given a `file`, maps that instead of copying. May block for
    /// some milliseconds.
    ///
    /// # Safety
    /// `code` must be the output of [`crate::compile::precompile::compile_artifact`]. `file` must hold the same bytes and not change.
    #[allow(unsafe_code, reason = "native code cannot be verified")]
    pub(crate) unsafe fn load(engines: &Engines, code: &[u8], file: Option<&Path>) -> wasmtime::Result<Self> {
        let Trailer { form, abi, has_gc_heap } = Trailer::decode(code)?;
        let engine = engines.linker(abi)?.engine();
        // SAFETY: the caller vouches for the bytes; wasmtime checks its version, settings and CPU features.
        let binary = unsafe {
            match (form, file) {
                (Form::Component, Some(file)) => {
                    Binary::Component(Component::deserialize_file(engine, file)?)
                }
                (Form::Component, None) => Binary::Component(Component::deserialize(engine, code)?),
                (Form::CoreModule, Some(file)) => Binary::Module(Module::deserialize_file(engine, file)?),
                (Form::CoreModule, None) => Binary::Module(Module::deserialize(engine, code)?),
            }
        };
        Ok(Self { binary, has_gc_heap })
    }

    /// How many pool slots one instance takes. A GC heap occupies the slot of a linear memory.
    pub(crate) fn weight(&self) -> u32 {
        let needs = match &self.binary {
            Binary::Component(component) => component.resources_required(),
            Binary::Module(module) => Some(module.resources_required()),
        };
        let (memories, tables) =
            needs.map_or((MEMORIES_MAX, 0), |needs| (needs.num_memories, needs.num_tables));
        (memories + u32::from(self.has_gc_heap)).max(tables.div_ceil(TABLES)).max(1)
    }
}

#[cfg(test)]
impl Code {
    /// Compiles and loads the text format.
    #[allow(unsafe_code, reason = "native code cannot be verified")]
    pub(crate) fn from_text(engines: &Engines, text: &str) -> Self {
        let code = crate::compile::precompile::precompile(&wat::parse_str(text).unwrap()).unwrap();
        // SAFETY: it was compiled just above.
        unsafe { Self::load(engines, &code, None) }.unwrap()
    }

    pub(crate) fn component(self) -> Component {
        let Binary::Component(component) = self.binary else { panic!("not a component") };
        component
    }
}
