//! Splits bulk memory instructions into loops, so that epochs can interrupt them.
//!
//! One `memory.fill`, `memory.copy` or `memory.init` of gigabytes would hold its thread for seconds. Each becomes a call to a function
//! that works in chunks. An out-of-bounds one may write some chunks before it traps, which nobody can observe, because a trapped
//! component is not entered again. Long sequences of other instructions get [`checks`] inserted.
//!
//! Debug information refers to code offsets, so instructions keep their positions. A call is no longer than the instruction it replaces
//! in all but the largest modules; there, and for checks, the space comes from the padding that linkers leave in calls.

use std::collections::BTreeMap;

use wasm_encoder::{BlockType, Function, InstructionSink, Module, RawSection, SectionId, ValType};
use wasmparser::{
    BinaryReader, BinaryReaderError, CodeSectionReader, FunctionBody, MemoryType, Operator, Parser,
};

use super::checks::{self, CHECK};
use super::sections::{
    IndexCounts, encoded, is_debug_information, length, sections, with_entries, with_modules,
};

/// The chunk size in bytes. A chunk takes tens of microseconds if every page faults.
const CHUNK: u32 = 64 << 10;
/// The largest shift of code, in bytes, at which debug info is retained. At worst it then names the line of the next
/// instruction or two.
const BEHIND_MAX: usize = 8;
const CALL: u8 = 0x10;
const NOP: u8 = 0x01;

/// Rewrites a component or core module with these calls and checks; `None` if it needs none.
pub(crate) fn make_interruptible(binary: &[u8]) -> Result<Option<Vec<u8>>, BinaryReaderError> {
    if Parser::is_core_wasm(binary) { in_module(binary) } else { with_modules(binary, in_module) }
}

fn in_module(module: &[u8]) -> Result<Option<Vec<u8>>, BinaryReaderError> {
    let sections = sections(module)?;
    let Some((_, code)) = sections.iter().find(|(id, _)| *id == SectionId::Code as u8) else {
        return Ok(None);
    };
    let census = IndexCounts::of(&sections)?;
    let functions = functions_for(code, &census)?;
    let imported = census.functions.saturating_sub(BinaryReader::new(code, 0).read_var_u32()?);
    let mut writer = Writer { functions: &functions, imported, behind: 0, most_behind: 0 };
    let written = writer.code(code)?;
    if written == *code {
        return Ok(None);
    }
    let mut copy = Module::new();
    for (id, data) in sections {
        let changed = match id {
            _ if id == SectionId::Type as u8 => {
                with_entries(data, &functions.values().map(Replacement::ty).collect::<Vec<_>>())?
            }
            _ if id == SectionId::Function as u8 => {
                let types = census.types..census.types + length(functions.iter());
                with_entries(data, &types.map(|ty| encoded(&ty)).collect::<Vec<_>>())?
            }
            _ if id == SectionId::Code as u8 => written.clone(),
            // Missing line numbers are better than wrong ones.
            _ if writer.most_behind > BEHIND_MAX && is_debug_information(id, data)? => continue,
            _ => data.to_vec(),
        };
        copy.section(&RawSection { id, data: &changed });
    }
    Ok(Some(copy.finish()))
}

/// One of the three bulk instructions, with its indices.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Bulk {
    Fill { memory: u32 },
    Copy { to: u32, from: u32 },
    Init { memory: u32, data: u32 },
}

impl Bulk {
    /// `None` for other instructions, and when the previous instruction pushes a small constant length: the compiler
    /// optimizes those best unchanged.
    fn of(operator: &Operator<'_>, before: &Operator<'_>) -> Option<Self> {
        let bulk = match *operator {
            Operator::MemoryFill { mem } => Self::Fill { memory: mem },
            Operator::MemoryCopy { dst_mem, src_mem } => Self::Copy { to: dst_mem, from: src_mem },
            Operator::MemoryInit { data_index, mem } => Self::Init { memory: mem, data: data_index },
            _ => return None,
        };
        let is_small = matches!(before, Operator::I32Const { value } if value.cast_unsigned() <= CHUNK);
        (!is_small).then_some(bulk)
    }

    /// Whether each of its operands has 64 bits; `None` if there is no such memory.
    fn widths(self, memories: &[MemoryType]) -> Option<[bool; 3]> {
        let is_wide = |memory: u32| Some(memories.get(memory as usize)?.memory64);
        Some(match self {
            Self::Fill { memory } => [is_wide(memory)?, false, is_wide(memory)?],
            Self::Copy { to, from } => [is_wide(to)?, is_wide(from)?, is_wide(to)? && is_wide(from)?],
            Self::Init { memory, .. } => [is_wide(memory)?, false, false],
        })
    }

    fn write(self, code: &mut InstructionSink<'_>) {
        match self {
            Self::Fill { memory } => code.memory_fill(memory),
            Self::Copy { to, from } => code.memory_copy(to, from),
            Self::Init { memory, data } => code.memory_init(memory, data),
        };
    }
}

/// The replacement functions that a code section needs, in the order in which they are appended.
fn functions_for(
    code: &[u8],
    census: &IndexCounts,
) -> Result<BTreeMap<Bulk, Replacement>, BinaryReaderError> {
    let mut functions = BTreeMap::new();
    for body in CodeSectionReader::new(BinaryReader::new(code, 0))? {
        let mut before = Operator::Nop;
        for operator in body?.get_operators_reader()? {
            let operator = operator?;
            if let Some(bulk) = Bulk::of(&operator, &before)
                && let Some(widths) = bulk.widths(&census.memories)
            {
                functions.insert(bulk, Replacement { bulk, widths, index: 0 });
            }
            before = operator;
        }
    }
    functions.values_mut().zip(census.functions..).for_each(|(function, index)| function.index = index);
    Ok(functions)
}

/// The function that replaces a bulk instruction. It takes the same operands: destination, source or value, and length.
struct Replacement {
    bulk: Bulk,
    widths: [bool; 3],
    index: u32,
}

#[derive(Clone, Copy)]
enum Part {
    First,
    /// The chunk that was just split off the end.
    Last,
    All,
}

impl Replacement {
    /// Its locals: 64-bit copies of the operands.
    const TO: u32 = 3;
    const FROM: u32 = 4;
    const LEFT: u32 = 5;

    fn ty(&self) -> Vec<u8> {
        const FUNCTION: u8 = 0x60;
        let operands = self.widths.map(|is_wide| if is_wide { ValType::I64 } else { ValType::I32 });
        [vec![FUNCTION], encoded(&operands[..]), vec![0]].concat()
    }

    fn body(&self) -> Function {
        let mut function = Function::new([(3, ValType::I64)]);
        let code = &mut function.instructions();
        for (operand, is_wide) in (0..).zip(self.widths) {
            code.local_get(operand);
            if !is_wide {
                code.i64_extend_i32_u();
            }
            code.local_set(Self::TO + operand);
        }
        // Skip the loops if the length is small, or if it overflows the address space and so traps at once.
        code.block(BlockType::Empty);
        Self::is_much_left(code).i32_eqz().br_if(0);
        for (address, is_wide) in self.addresses() {
            let last = if is_wide { -1 } else { i64::from(u32::MAX) };
            code.local_get(Self::LEFT).i64_const(1).i64_sub();
            code.i64_const(last).local_get(address).i64_sub().i64_gt_u().br_if(0);
        }
        if matches!(self.bulk, Bulk::Copy { .. }) {
            // Copy backwards, so that an overlapping source is not overwritten.
            code.local_get(Self::TO).local_get(Self::FROM).i64_gt_u().if_(BlockType::Empty);
            code.loop_(BlockType::Empty);
            Self::add(code, Self::LEFT, -i64::from(CHUNK));
            self.apply(code, Part::Last);
            Self::is_much_left(code).br_if(0).end().br(1).end();
        }
        code.loop_(BlockType::Empty);
        self.apply(code, Part::First);
        self.addresses().for_each(|(address, _)| Self::add(code, address, CHUNK.into()));
        Self::add(code, Self::LEFT, -i64::from(CHUNK));
        Self::is_much_left(code).br_if(0).end().end();
        self.apply(code, Part::All);
        code.end();
        function
    }

    /// The address locals that advance with each chunk, and whether their operands have 64 bits.
    fn addresses(&self) -> impl Iterator<Item = (u32, bool)> {
        let count = if matches!(self.bulk, Bulk::Fill { .. }) { 1 } else { 2 };
        [Self::TO, Self::FROM].into_iter().zip(self.widths).take(count)
    }

    /// Emits the original instruction for a part of the remaining range.
    fn apply(&self, code: &mut InstructionSink<'_>, part: Part) {
        for (local, is_wide) in (Self::TO..).zip(self.widths) {
            match (part, local) {
                (Part::First | Part::Last, Self::LEFT) => code.i64_const(CHUNK.into()),
                (Part::Last, _) => code.local_get(local).local_get(Self::LEFT).i64_add(),
                _ => code.local_get(local),
            };
            if !is_wide {
                code.i32_wrap_i64();
            }
        }
        self.bulk.write(code);
    }

    fn add(code: &mut InstructionSink<'_>, local: u32, bytes: i64) {
        code.local_get(local).i64_const(bytes).i64_add().local_set(local);
    }

    fn is_much_left<'a, 'b>(code: &'a mut InstructionSink<'b>) -> &'a mut InstructionSink<'b> {
        code.local_get(Self::LEFT).i64_const(CHUNK.into()).i64_gt_u()
    }
}

/// Rewrites a code section, preserving each instruction's offset where possible.
struct Writer<'a> {
    functions: &'a BTreeMap<Bulk, Replacement>,
    /// How many functions the module imports.
    imported: u32,
    /// How many bytes later than in the original the next output is placed.
    behind: usize,
    most_behind: usize,
}

impl Writer<'_> {
    fn code(&mut self, section: &[u8]) -> Result<Vec<u8>, BinaryReaderError> {
        let bodies = CodeSectionReader::new(BinaryReader::new(section, 0))?;
        let (mut copy, mut read) = (Vec::new(), bodies.original_position());
        self.number(&mut copy, bodies.count() + length(self.functions.iter()), read);
        for body in bodies {
            let body = body?;
            let changed = self.body(&body)?;
            // The size precedes the body, so its padding cannot absorb a shift within the body.
            let behind = std::mem::take(&mut self.behind);
            self.number(&mut copy, length(changed.iter()), body.range().start - read);
            self.behind += behind;
            copy.extend(changed);
            read = body.range().end;
        }
        copy.extend(self.functions.values().flat_map(|function| encoded(&function.body())));
        Ok(copy)
    }

    fn body(&mut self, body: &FunctionBody<'_>) -> Result<Vec<u8>, BinaryReaderError> {
        let (bytes, begin) = (body.as_bytes(), body.range().start);
        let (mut copy, mut copied) = (Vec::new(), 0);
        let (mut operators, mut before) = (body.get_operators_reader()?, Operator::Nop);
        let mut places = checks::places(body, self.imported)?;
        while !operators.eof() {
            let (operator, at) = operators.read_with_offset()?;
            let (at, end) = (at - begin, operators.original_position() - begin);
            let has_check = places.pop_if(|place| *place == begin + end).is_some();
            self.behind += if has_check { CHECK.len() } else { 0 };
            // The new opcode, its immediate, and the end of the bytes that they replace.
            let anew = match operator {
                Operator::Call { function_index: index }
                | Operator::CallIndirect { type_index: index, .. }
                | Operator::GlobalGet { global_index: index }
                | Operator::GlobalSet { global_index: index }
                    if self.behind > 0 =>
                {
                    let digits = 1 + bytes[at + 1..].iter().take_while(|byte| **byte >= 0x80).count();
                    Some((bytes[at], index, at + 1 + digits))
                }
                _ => Bulk::of(&operator, &before)
                    .and_then(|bulk| Some((CALL, self.functions.get(&bulk)?.index, end))),
            };
            before = operator;
            if let Some((opcode, number, until)) = anew {
                copy.extend_from_slice(&bytes[copied..at]);
                copy.push(opcode);
                self.number(&mut copy, number, until - at - 1);
                copied = until;
            }
            if has_check {
                copy.extend(bytes[copied..end].iter().chain(&CHECK));
                copied = end;
                self.most_behind = self.most_behind.max(self.behind);
            }
        }
        copy.extend_from_slice(&bytes[copied..]);
        Ok(copy)
    }

    /// Writes a LEB128 number into `room` bytes, or fewer to make up for a shift. A number has at most five bytes; only
    /// an instruction has more room, which is filled with `nop`.
    fn number(&mut self, copy: &mut Vec<u8>, number: u32, room: usize) {
        let bytes = encoded(&number).len().max(room.saturating_sub(self.behind));
        let digits = bytes.min(5);
        copy.extend((0..digits).map(|at| {
            let goes_on = if at + 1 < digits { 0x80 } else { 0 };
            (number >> (7 * at)).to_le_bytes()[0] & 0x7f | goes_on
        }));
        copy.extend(std::iter::repeat_n(NOP, bytes - digits));
        self.behind = self.behind + bytes - room;
        self.most_behind = self.most_behind.max(self.behind);
    }
}

#[cfg(test)]
mod tests;
