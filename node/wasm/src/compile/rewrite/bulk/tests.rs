//! A rewritten module behaves as before, can be interrupted, and keeps its code offsets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use wasm_encoder::{CodeSection, CustomSection, FunctionSection, MemorySection, TypeSection};
use wasmparser::{Parser, Payload};
use wasmtime::{Config, Engine, Instance, Store, Trap, UpdateDeadline, Val};

use super::*;
use crate::compile::precompile::precompile;

const P: u64 = CHUNK as u64;
/// The size of each memory of [`module`], and of its data.
const BYTES: u64 = 4 * P;

/// Exports two memories, and each instruction as a function.
fn module(first: &str, second: &str, pages: u64) -> Vec<u8> {
    let both = if first == second { first } else { "i32" };
    let data: String =
        (0..BYTES).map(|at| char::from(b'a' + u8::try_from(at % 23).expect("small"))).collect();
    let export = |name: &str, types: [&str; 3], instruction: &str| {
        let types = types.join(" ");
        format!(
            r#"(func (export "{name}") (param {types}) local.get 0 local.get 1 local.get 2 {instruction})"#
        )
    };
    let functions = [
        export("fill", [first, "i32", first], "memory.fill 0"),
        export("copy", [first, first, first], "memory.copy 0 0"),
        export("across", [second, first, both], "memory.copy 1 0"),
        export("init", [first, "i32", "i32"], "memory.init 0 0"),
    ];
    let memories = format!(r#"(memory (export "0") {first} {pages}) (memory (export "1") {second} {pages})"#);
    wat::parse_str(format!(r#"(module {memories} (data "{data}") {})"#, functions.concat())).expect("valid")
}

fn changed(module: &[u8]) -> Vec<u8> {
    in_module(module).expect("it can be read").expect("it has such instructions")
}

struct Guest {
    store: Store<()>,
    instance: Instance,
    /// The number of epoch checks that it passed.
    looks: Arc<AtomicU32>,
}

impl Guest {
    fn new(module: &[u8]) -> Self {
        let engine = Engine::new(Config::new().epoch_interruption(true)).expect("an engine");
        let module = wasmtime::Module::new(&engine, module).expect("it is valid");
        let (mut store, looks) = (Store::new(&engine, ()), Arc::new(AtomicU32::new(0)));
        let counted = looks.clone();
        store.epoch_deadline_callback(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
            Ok(UpdateDeadline::Continue(0))
        });
        let instance = Instance::new(&mut store, &module, &[]).expect("it imports nothing");
        Self { store, instance, looks }
    }

    fn call(&mut self, name: &str, operands: [u64; 3]) -> Result<(), Trap> {
        let function = self.instance.get_func(&mut self.store, name).expect("exported");
        let ty = function.ty(&self.store);
        let values = ty.params().zip(operands).map(|(ty, operand)| match ty.is_i64() {
            true => Val::I64(operand.cast_signed()),
            false => Val::I32(u32::try_from(operand & u64::from(u32::MAX)).expect("cut").cast_signed()),
        });
        let called = function.call(&mut self.store, &values.collect::<Vec<_>>(), &mut []);
        called.map_err(|error| error.downcast().expect("a trap"))
    }

    /// Both memories after a call. The first memory starts out with the data.
    fn outcome(&mut self, name: &str, operands: [u64; 3]) -> Result<[Vec<u8>; 2], Trap> {
        let memories =
            ["0", "1"].map(|name| self.instance.get_memory(&mut self.store, name).expect("exported"));
        memories[1].data_mut(&mut self.store).fill(0);
        self.call("init", [0, 0, BYTES]).expect("it fits");
        self.call(name, operands)?;
        Ok(memories.map(|memory| memory.data(&self.store).to_vec()))
    }
}

#[test]
fn memories_end_up_the_same_and_so_do_traps() {
    let addresses = [0, 1, P + 5, BYTES, u64::MAX - P];
    let lengths = [0, 7, P, P + 1, 2 * P, 3 * P - 5, 3 * P - 4, BYTES, u64::MAX];
    for (first, second) in [("i32", "i32"), ("i64", "i64"), ("i32", "i64"), ("i64", "i32")] {
        let whole = module(first, second, BYTES >> 16);
        let (mut whole, mut pieces) = (Guest::new(&whole), Guest::new(&changed(&whole)));
        for name in ["fill", "copy", "across", "init"] {
            for (to, from) in addresses.into_iter().flat_map(|to| addresses.map(|from| (to, from))) {
                for operands in lengths.map(|length| [to, from, length]) {
                    let is_same = whole.outcome(name, operands) == pieces.outcome(name, operands);
                    assert!(is_same, "{name} {operands:?} of {first} and {second}");
                }
            }
        }
    }
}

#[test]
fn the_end_of_the_largest_memory_is_reached_and_not_passed() {
    let mut guest = Guest::new(&changed(&module("i32", "i32", 1 << 16)));
    let near = (1 << 32) - 2 * P;
    for (name, to, from) in [("fill", near, 1), ("copy", near, 0), ("copy", 0, near), ("init", near, 0)] {
        assert_eq!(guest.call(name, [to, from, 2 * P]), Ok(()), "{name}");
        assert_eq!(guest.call(name, [to, from, 2 * P + 1]), Err(Trap::MemoryOutOfBounds), "{name}");
    }
}

#[test]
fn a_guest_can_be_interrupted_after_each_piece() {
    let whole = module("i32", "i32", BYTES >> 16);
    for (module, pieces) in [(changed(&whole), 2), (whole, 0)] {
        let mut guest = Guest::new(&module);
        for (name, to, from) in [("fill", 0, 0), ("copy", 0, 1), ("copy", 1, 0), ("init", 0, 0)] {
            let [few, many] = [P + 1, 3 * P + 1].map(|length| {
                guest.call(name, [to, from, length]).expect("it fits");
                guest.looks.swap(0, Ordering::Relaxed)
            });
            assert_eq!((many - few).min(2), pieces, "{name}");
        }
    }
}

/// How often a guest can be interrupted while it runs `code`, in which `$deep` calls the same function, 100 frames deep.
fn checks_in(code: &str) -> u32 {
    let deeper = "(i32.sub (local.get 0) (i32.const 1))";
    let code = code.replace("$deep", &format!("(call 0 {deeper})"));
    let code = code.replace("$indirect", &format!("(call_indirect (param i32) {deeper} (i32.const 0))"));
    let text = format!(
        r#"(module (memory 1) (tag) (table funcref (elem 0))
        (func (export "run") (param i32) (br_if 0 (i32.eqz (local.get 0))) {code}))"#
    );
    let module = wat::parse_str(text).expect("valid");
    let mut guest = Guest::new(&in_module(&module).expect("it can be read").unwrap_or(module));
    guest.looks.store(0, Ordering::Relaxed);
    guest.call("run", [100, 0, 0]).expect("no trap");
    guest.looks.load(Ordering::Relaxed)
}

const STORE: &str = "(i32.store (local.get 0) (local.get 0))";

#[test]
fn a_recursion_can_be_interrupted_while_it_unwinds_unless_that_is_quick() {
    let entries = checks_in("$deep");
    let cases = [
        (format!("$deep {STORE}"), 100),
        (format!("$indirect {STORE}"), 100),
        (format!("$deep {}", "(drop (local.get 0))".repeat(100)), 100),
        ("$deep (drop (memory.grow (i32.const 0)))".to_owned(), 100),
        // A check that is skipped does not count.
        (format!("$deep (if (i32.const 0) (then (loop))) {STORE}"), 100),
        (format!("$deep (if (i32.const 0) (then (loop)) (else {STORE}))"), 100),
        (format!("(if (i32.const 1) (then $deep) (else (loop))) {STORE}"), 100),
        (format!("$deep (block (br_if 0 (i32.const 1)) (loop)) {STORE}"), 100),
        (format!("$deep (block (block (br_table 1 0 (i32.const 0))) (loop)) {STORE}"), 100),
        (format!("(loop $deep {STORE} (br_if 0 (i32.const 0)))"), 200),
        (format!("$deep {STORE} return (loop)"), 100),
        (format!("$deep (block (try_table (br_if 1 (i32.const 1))) (loop)) {STORE}"), 100),
        (format!("(block (try_table) $deep (br 0)) {STORE}"), 100),
        (format!("$deep (block (br_if 0 (i32.const 1)) (try_table) (loop)) {STORE}"), 100),
        // No check is added where one exists or little work follows.
        (format!("$deep (loop) {STORE}"), 100),
        (format!("{STORE} $deep (drop (local.get 0))"), 0),
    ];
    for (code, more) in cases {
        assert_eq!(checks_in(&code) - entries, more, "{code}");
    }
}

#[test]
fn exception_handlers_can_be_interrupted() {
    let rethrow = "(if (i32.lt_u (local.get 0) (i32.const 100)) (then (throw 0)))";
    let code = format!("(block (try_table (catch_all 0) $deep) (loop)) {STORE} {rethrow}");
    assert!(checks_in(&code) >= checks_in("$deep") + 100);
}

#[test]
fn a_long_row_can_be_interrupted() {
    let entries = checks_in("");
    let passed_by = STORE.repeat(100) + "(if (i32.const 0) (then (loop)))";
    assert!(checks_in(&passed_by.repeat(100)) >= entries + 4);
    assert_eq!(checks_in(&"(drop (memory.grow (i32.const 0)))".repeat(10)), entries + 9);
    assert_eq!(checks_in(&STORE.repeat(1000)), entries);
}

#[test]
fn checks_take_the_room_that_linkers_leave_in_calls() {
    const PADDED: [u8; 5] = [0x80, 0x80, 0x80, 0x80, 0];
    let lines = |call: &[u8]| {
        let mut function = Function::new([]);
        for _ in 0..10 {
            function.instructions().i32_const(0).if_(BlockType::Empty).i32_const(0);
            function.raw(call.iter().copied());
            function.instructions().memory_grow(0).br_if(1).unreachable().end();
        }
        function.instructions().end();
        let plain = wat::parse_str("(module (table 1 funcref) (memory 1) (func))").expect("valid");
        let mut module = Module::new();
        for (id, data) in sections(&plain).expect("it can be read") {
            match id == SectionId::Code as u8 {
                true => module.section(CodeSection::new().function(&function)),
                false => module.section(&RawSection { id, data }),
            };
        }
        module.section(&CustomSection { name: ".debug_line".into(), data: [].as_slice().into() });
        let module = module.finish();
        places(&changed(&module)).map(|after| Some(after) == places(&module))
    };
    assert_eq!(lines(&[&[CALL], &PADDED[..]].concat()), Some(true));
    // `i32.const 0`, `call_indirect`.
    assert_eq!(lines(&[&[0x41, 0, 0x11], &PADDED[..], &[0]].concat()), Some(true));
    assert_eq!(lines(&[CALL, 0]), None);
}

/// A module with debug info and `functions` functions. The first ones fill, make a call of `call_bytes`, and trap.
fn with_lines(functions: u32, call_bytes: usize) -> Vec<u8> {
    let mut types = TypeSection::new();
    types.ty().function([], []);
    let mut memories = MemorySection::new();
    let ty = wasm_encoder::MemoryType {
        minimum: 1,
        maximum: None,
        memory64: false,
        shared: false,
        page_size_log2: None,
    };
    memories.memory(ty);
    let (mut declared, mut code) = (FunctionSection::new(), CodeSection::new());
    for index in 0..functions {
        let mut function = Function::new([]);
        if index < 20 {
            function.instructions().i32_const(0).i32_const(0).memory_size(0).memory_fill(0);
            function.raw([vec![CALL], vec![0x80; call_bytes - 2], vec![0]].concat());
        }
        function.instructions().unreachable().end();
        declared.function(0);
        code.function(&function);
    }
    let mut module = Module::new();
    module.section(&types).section(&declared).section(&memories).section(&code);
    module.section(&CustomSection { name: ".debug_line".into(), data: [].as_slice().into() });
    module.finish()
}

/// The offsets of the module's traps, as debug info counts them; `None` without debug info.
fn places(module: &[u8]) -> Option<Vec<usize>> {
    wasmparser::validate(module).expect("it is valid");
    let (mut begin, mut places) = (0, Vec::new());
    for payload in Parser::new(0).parse_all(module) {
        match payload.expect("it is valid") {
            Payload::CodeSectionStart { range, .. } => begin = range.start,
            Payload::CodeSectionEntry(body) => {
                let operators = body.get_operators_reader().expect("it is valid").into_iter_with_offsets();
                let traps = operators.flatten().filter(|(operator, _)| *operator == Operator::Unreachable);
                places.extend(traps.map(|(_, at)| at - begin));
            }
            Payload::CustomSection(_) => return Some(places),
            _ => {}
        }
    }
    None
}

#[test]
fn source_lines_stay_true_or_go() {
    // Adding one function to 127 makes the count take two bytes; a call to the last of 20,000 is longer than a fill.
    for (functions, call_bytes) in [(20, 2), (127, 6), (16_000, 2), (20_000, 6)] {
        let module = with_lines(functions, call_bytes);
        assert!(
            places(&module).is_some_and(|before| Some(before) == places(&changed(&module))),
            "{functions}"
        );
    }
    assert_eq!(places(&changed(&with_lines(20_000, 2))), None);
}

#[test]
fn what_is_known_to_be_small_stays_as_it_is() {
    let fill = |length: i64| {
        let text = format!(
            "(module (memory 1) (func (memory.fill (i32.const 0) (i32.const 0) (i32.const {length}))))"
        );
        in_module(&wat::parse_str(text).expect("valid")).expect("it can be read").is_some()
    };
    assert_eq!([CHUNK.into(), i64::from(CHUNK) + 1, -1].map(fill), [false, true, true]);
}

#[test]
fn modules_are_found_in_nested_components_and_deeper_ones_are_refused() {
    let nested = |depth: usize| {
        let module = r#"(core module (import "" "" (memory 1)) (func (param i32) (memory.fill (local.get 0) (local.get 0) (local.get 0))))"#;
        wat::parse_str(["(component ".repeat(depth), module.into(), ")".repeat(depth)].concat())
            .expect("valid")
    };
    wasmparser::validate(&make_interruptible(&nested(32)).expect("it can be read").expect("it is changed"))
        .expect("it is valid");
    let refused = precompile(&nested(33)).expect_err("too deep").to_string();
    assert!(refused.contains("components are nested to a depth of 33"), "{refused}");
    assert!(make_interruptible(b"no component").is_err());
}
