//! Memory for the adapter, from the C library of the module.
//!
//! The adapter keeps its state in the module's memory. Left to itself it grows the memory for that, and a C library of
//! before 2023 (wasi-sdk 19 and older, Debian's) takes all memory that is there for its own heap at its first allocation: the
//! two would write over each other. So the adapter asks `malloc`, where the module's names tell which function that is.

use wasm_encoder::{BlockType, Function, Module, RawSection, SectionId};
use wasmparser::{BinaryReaderError, FuncType, KnownCustom, Name, Parser, Payload, TypeRef, ValType};

use super::sections::{encoded, length, sections, with_entries};

/// The export that the adapter prefers to growing the memory.
const REALLOC: &str = "cabi_realloc_adapter";
const MALLOC: &str = "malloc";

/// What has to be known of a module to add a function to it.
#[derive(Default)]
struct Counts {
    types: Vec<Option<FuncType>>,
    /// The type of each function, imported ones first.
    functions: Vec<u32>,
    malloc: Option<u32>,
}

/// The module with a function that the adapter gets memory from; `None` if it has no `malloc`, or no names.
pub(super) fn with_realloc(module: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let counts = Counts::of(module).map_err(|error| error.to_string())?;
    let Some(malloc) = counts.malloc.filter(|malloc| counts.is_malloc(*malloc)) else { return Ok(None) };
    let (ty, function) = (length(counts.types.iter()), length(counts.functions.iter()));
    let mut copy = Module::new();
    for (id, data) in sections(module).map_err(|error| error.to_string())? {
        let added = match id {
            _ if id == SectionId::Type as u8 => vec![0x60, 4, I32, I32, I32, I32, 1, I32],
            _ if id == SectionId::Function as u8 => encoded(&ty),
            _ if id == SectionId::Export as u8 => {
                [encoded(REALLOC), vec![FUNCTION], encoded(&function)].concat()
            }
            _ if id == SectionId::Code as u8 => encoded(&body(malloc)),
            _ => {
                copy.section(&RawSection { id, data });
                continue;
            }
        };
        let data = with_entries(data, &[added]).map_err(|error| error.to_string())?;
        copy.section(&RawSection { id, data: &data });
    }
    Ok(Some(copy.finish()))
}

const I32: u8 = 0x7f;
const FUNCTION: u8 = 0;

/// `realloc(old, old size, alignment, size)`. The adapter only ever asks for what is new, and for no more than a page.
fn body(malloc: u32) -> Function {
    let mut function = Function::new([]);
    let mut code = function.instructions();
    code.local_get(3).call(malloc).local_tee(0).i32_eqz();
    code.if_(BlockType::Empty).unreachable().end();
    code.local_get(0).end();
    function
}

impl Counts {
    fn of(module: &[u8]) -> Result<Self, BinaryReaderError> {
        let mut counts = Self::default();
        for payload in Parser::new(0).parse_all(module) {
            match payload? {
                Payload::TypeSection(section) => {
                    for group in section {
                        let types = group?.into_types();
                        counts.types.extend(types.map(|ty| match ty.composite_type.inner {
                            wasmparser::CompositeInnerType::Func(ty) => Some(ty),
                            _ => None,
                        }));
                    }
                }
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        if let TypeRef::Func(ty) = import?.ty {
                            counts.functions.push(ty);
                        }
                    }
                }
                Payload::FunctionSection(section) => {
                    for ty in section {
                        counts.functions.push(ty?);
                    }
                }
                Payload::CustomSection(section) => {
                    if let KnownCustom::Name(names) = section.as_known() {
                        counts.malloc = named(names, MALLOC)?;
                    }
                }
                _ => {}
            }
        }
        Ok(counts)
    }

    fn is_malloc(&self, function: u32) -> bool {
        let ty = self.functions.get(function as usize).and_then(|ty| self.types.get(*ty as usize));
        let Some(Some(ty)) = ty else { return false };
        ty.params() == [ValType::I32] && ty.results() == [ValType::I32]
    }
}

/// The function of this name.
fn named(names: wasmparser::NameSectionReader<'_>, wanted: &str) -> Result<Option<u32>, BinaryReaderError> {
    for name in names {
        if let Name::Function(functions) = name? {
            for function in functions {
                let function = function?;
                if function.name == wanted {
                    return Ok(Some(function.index));
                }
            }
        }
    }
    Ok(None)
}
