//! Memory that a guest grows into without the engine.
//!
//! Allocators take their first memory by `memory.grow`. For the engine that is a change of page protections each time, and one
//! more when the next instance begins: a good tenth of a short request. So a memory gets some pages more than its module
//! declares, and the module's `memory.size` and `memory.grow` become calls of two functions that hand these out first. The
//! module sees no difference. Where others grow its memory too, as adapters do, it goes on as if it had none.

use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, Encode as _, Function, GlobalType, MemorySection, Module, RawSection,
    SectionId, ValType,
};
use wasmparser::{BinaryReader, BinaryReaderError, CodeSectionReader, FunctionBody, MemoryType, Operator};

use super::sections::{Census, encoded, is_debug_information, sections, with_entries, with_modules};

/// What small guests allocate for a request is less.
const PAGES: u64 = 4;
/// Pages that 32 bits reach.
const PAGES_MAX: u64 = 1 << 16;

/// The component with such memories; `None` if none of its modules can have one.
pub(in crate::runtime) fn with_headroom(component: &[u8]) -> Option<Vec<u8>> {
    // What cannot be read is for the compiler to judge.
    with_modules(component, in_module).ok().flatten()
}

fn in_module(module: &[u8]) -> Result<Option<Vec<u8>>, BinaryReaderError> {
    let sections = sections(module)?;
    let Some(plan) = Plan::of(&sections)? else { return Ok(None) };
    let mut copy = Module::new();
    for (id, data) in sections {
        let entries = match id {
            _ if id == SectionId::Type as u8 => plan.types(),
            _ if id == SectionId::Function as u8 => plan.functions(),
            _ if id == SectionId::Global as u8 => plan.globals(),
            _ if id == SectionId::Memory as u8 => {
                copy.section(&plan.memory());
                continue;
            }
            _ if id == SectionId::Code as u8 => {
                let Some(code) = plan.code(data)? else { return Ok(None) };
                copy.section(&code);
                continue;
            }
            _ => {
                copy.section(&RawSection { id, data });
                continue;
            }
        };
        copy.section(&RawSection { id, data: &with_entries(data, &entries)? });
    }
    Ok(Some(copy.finish()))
}

/// What has to be known of a module to change it: how many there are of each, imported ones too.
struct Plan {
    types: u32,
    functions: u32,
    globals: u32,
    memory: MemoryType,
    /// What its memory begins with in the end.
    pages: u64,
}

impl Plan {
    /// `None` if the module has no memory of its own or more than one, or says where its source lines are: that counts from
    /// the beginning of its code, which must not change then.
    fn of(sections: &[(u8, &[u8])]) -> Result<Option<Self>, BinaryReaderError> {
        let Census { types, functions, globals, memories } = Census::of(sections)?;
        let has = |wanted: SectionId| sections.iter().any(|(id, _)| *id == wanted as u8);
        let mut has_lines = false;
        for (id, data) in sections {
            has_lines |= is_debug_information(*id, data)?;
        }
        let [memory] = memories[..] else { return Ok(None) };
        let pages =
            memory.initial.saturating_add(PAGES).min(memory.maximum.unwrap_or(PAGES_MAX)).min(PAGES_MAX);
        let is_plain = !memory.memory64 && !memory.shared && memory.page_size_log2.is_none();
        let fits = is_plain
            && has(SectionId::Memory)
            && has(SectionId::Global)
            && !has_lines
            && pages > memory.initial;
        Ok(fits.then_some(Self { types, functions, globals, memory, pages }))
    }

    fn memory(&self) -> MemorySection {
        let mut memories = MemorySection::new();
        memories.memory(wasm_encoder::MemoryType {
            minimum: self.pages,
            maximum: self.memory.maximum,
            memory64: false,
            shared: false,
            page_size_log2: None,
        });
        memories
    }

    fn types(&self) -> Vec<Vec<u8>> {
        const FUNCTION: u8 = 0x60;
        const I32: u8 = 0x7f;
        vec![vec![FUNCTION, 0, 1, I32], vec![FUNCTION, 1, I32, 1, I32]]
    }

    fn functions(&self) -> Vec<Vec<u8>> {
        vec![encoded(&self.types), encoded(&(self.types + 1))]
    }

    /// The pages that the module knows of, and those that its memory had when it last grew by itself.
    fn globals(&self) -> Vec<Vec<u8>> {
        let ty = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
        let global = |pages: u64| {
            let pages = i32::try_from(pages).expect("32 bits reach no more than 65,536 pages");
            [encoded(&ty), encoded(&ConstExpr::i32_const(pages))].concat()
        };
        vec![global(self.memory.initial), global(self.pages)]
    }

    /// `None` if no function asks for memory.
    fn code(&self, section: &[u8]) -> Result<Option<CodeSection>, BinaryReaderError> {
        let (mut code, mut has_changed) = (CodeSection::new(), false);
        for body in CodeSectionReader::new(BinaryReader::new(section, 0))? {
            let body = body?;
            let changed = self.redirected(&body)?;
            has_changed |= changed.is_some();
            code.raw(changed.as_deref().unwrap_or(body.as_bytes()));
        }
        code.function(&self.size()).function(&self.grow());
        Ok(has_changed.then_some(code))
    }

    /// The function with calls where it had the two instructions.
    fn redirected(&self, body: &FunctionBody<'_>) -> Result<Option<Vec<u8>>, BinaryReaderError> {
        const CALL: u8 = 0x10;
        let (bytes, begin) = (body.as_bytes(), body.range().start);
        let (mut copy, mut copied) = (Vec::new(), 0);
        let mut operators = body.get_operators_reader()?;
        while !operators.eof() {
            let (operator, at) = operators.read_with_offset()?;
            let function = match operator {
                Operator::MemorySize { .. } => self.functions,
                Operator::MemoryGrow { .. } => self.functions + 1,
                _ => continue,
            };
            copy.extend_from_slice(&bytes[copied..at - begin]);
            copy.push(CALL);
            function.encode(&mut copy);
            copied = operators.original_position() - begin;
        }
        copy.extend_from_slice(&bytes[copied..]);
        Ok((copied > 0).then_some(copy))
    }

    /// `memory.size`: what the module knows of, as long as nobody else has grown the memory.
    fn size(&self) -> Function {
        let (known, own) = (self.globals, self.globals + 1);
        let mut function = Function::new([]);
        let mut code = function.instructions();
        code.global_get(known).memory_size(0);
        code.memory_size(0).global_get(own).i32_eq().select().end();
        function
    }

    /// `memory.grow`: from what is there, and then by what is missing.
    fn grow(&self) -> Function {
        const BY: u32 = 0;
        const END: u32 = 1;
        let (known, own) = (self.globals, self.globals + 1);
        let mut function = Function::new([(1, ValType::I32)]);
        let mut code = function.instructions();
        // Others have grown it.
        code.memory_size(0).global_get(own).i32_ne();
        code.if_(BlockType::Empty).local_get(BY).memory_grow(0).return_().end();
        // More than 32 bits count.
        code.local_get(BY).global_get(known).i32_add().local_tee(END).global_get(known).i32_lt_u();
        code.if_(BlockType::Empty).i32_const(-1).return_().end();
        code.local_get(END).global_get(own).i32_gt_u().if_(BlockType::Empty);
        code.local_get(END).global_get(own).i32_sub().memory_grow(0).i32_const(-1).i32_eq();
        code.if_(BlockType::Empty).i32_const(-1).return_().end();
        code.local_get(END).global_set(own).end();
        code.global_get(known).local_get(END).global_set(known).end();
        function
    }
}

#[cfg(test)]
mod tests {
    use wasm_encoder::{ExportKind, ExportSection, FunctionSection, GlobalSection, TypeSection};
    use wasmtime::{Engine, Instance, Memory, Store, TypedFunc};

    use super::*;

    /// A module that exports its memory, and functions that are its two instructions.
    fn module(initial: u64, maximum: Option<u64>) -> Vec<u8> {
        let mut types = TypeSection::new();
        types.ty().function([], [ValType::I32]);
        types.ty().function([ValType::I32], [ValType::I32]);
        let mut functions = FunctionSection::new();
        functions.function(0).function(1);
        let mut memories = MemorySection::new();
        let page_size_log2 = None;
        memories.memory(wasm_encoder::MemoryType {
            minimum: initial,
            maximum,
            memory64: false,
            shared: false,
            page_size_log2,
        });
        let mut globals = GlobalSection::new();
        let ty = GlobalType { val_type: ValType::I32, mutable: true, shared: false };
        globals.global(ty, &ConstExpr::i32_const(7));
        let mut exports = ExportSection::new();
        exports.export("memory", ExportKind::Memory, 0);
        exports.export("size", ExportKind::Func, 0);
        exports.export("grow", ExportKind::Func, 1);
        let (mut size, mut grow) = (Function::new([]), Function::new([]));
        size.instructions().memory_size(0).end();
        grow.instructions().local_get(0).memory_grow(0).end();
        let mut code = CodeSection::new();
        code.function(&size).function(&grow);
        let mut module = Module::new();
        module.section(&types).section(&functions).section(&memories);
        module.section(&globals).section(&exports).section(&code);
        module.finish()
    }

    struct Guest {
        store: Store<()>,
        memory: Memory,
        size: TypedFunc<(), i32>,
        grow: TypedFunc<i32, i32>,
    }

    impl Guest {
        fn new(module: &[u8]) -> Self {
            let engine = Engine::default();
            let module = wasmtime::Module::new(&engine, module).expect("it is valid");
            let mut store = Store::new(&engine, ());
            let instance = Instance::new(&mut store, &module, &[]).expect("it imports nothing");
            let memory = instance.get_memory(&mut store, "memory").expect("exported");
            let size = instance.get_typed_func(&mut store, "size").expect("exported");
            let grow = instance.get_typed_func(&mut store, "grow").expect("exported");
            Self { store, memory, size, grow }
        }

        /// What it is told when it grows its memory, and what size that has then.
        fn grow(&mut self, by: i32) -> (i32, i32) {
            let before = self.grow.call(&mut self.store, by).expect("no trap");
            (before, self.size.call(&mut self.store, ()).expect("no trap"))
        }
    }

    #[test]
    fn a_module_sees_the_memory_that_it_declares() {
        for (initial, maximum) in [(0, None), (2, None), (17, Some(30)), (3, Some(5))] {
            let plain = module(initial, maximum);
            let roomy = in_module(&plain).expect("it can be read").expect("it grows its memory");
            let (mut plain, mut roomy) = (Guest::new(&plain), Guest::new(&roomy));
            assert!(roomy.memory.size(&roomy.store) > plain.memory.size(&plain.store));
            for by in [0, 1, 0, 2, 1, 100_000, -1, 3, i32::MIN, 0, 20, 1, 65_535] {
                assert_eq!(plain.grow(by), roomy.grow(by), "{initial} of {maximum:?} pages, by {by}");
            }
        }
    }

    #[test]
    fn what_others_take_of_the_memory_is_not_given_out() {
        let roomy = in_module(&module(2, None)).expect("it can be read").expect("it grows its memory");
        let mut guest = Guest::new(&roomy);
        assert_eq!(guest.grow(1), (2, 3));
        let taken = guest.memory.grow(&mut guest.store, 1).expect("there is room");
        let taken = i32::try_from(taken).expect("few pages");
        assert_eq!(guest.grow(2), (taken + 1, taken + 3));
    }

    #[test]
    fn what_cannot_have_more_stays_as_it_is() {
        assert!(matches!(in_module(&module(5, Some(5))), Ok(None)));
        let mut with_lines = module(2, None);
        let name = [&[11], &b".debug_line"[..]].concat();
        let mut custom = vec![0];
        name.encode(&mut custom);
        with_lines.extend(custom);
        assert!(matches!(in_module(&with_lines), Ok(None)));
        assert_eq!(with_headroom(b"no component"), None);
    }
}
