//! Finds where a function needs additional epoch checks.
//!
//! The engine checks at function entries and loop headers, but not when a call returns. So a long sequence ("row") of instructions or
//! host calls runs unchecked, as does the code after a call ("tail") in each frame of an unwinding recursion. An empty loop is a check.
//! This reads a function backwards and tracks the costliest path from each position, so a check that a branch can skip does not count.
//!
//! An exception can reach its handler from anywhere, so every handler starts with a check.

use wasmparser::{BinaryReaderError, Catch, FunctionBody, Operator};

/// `loop end`.
pub(super) const CHECK: [u8; 3] = [0x03, 0x40, 0x0b];

/// The maximum cost between a call and the function's return, in plain instructions. A stack holds about 16,000 frames.
const TAIL: u32 = 64;
/// The cost of a memory access. It may cause a page fault, which is too slow for a tail.
const ACCESS: u32 = TAIL + 1;
/// The maximum cost between two checks: a few milliseconds if every access faults.
const ROW: u32 = 2048 * ACCESS;
/// The cost of an instruction that may call the host. A row contains at most one.
const HOST: u32 = ROW / 2;

/// The highest cost that can run from a position without a check.
#[derive(Clone, Copy, Default)]
struct Ahead {
    row: u32,
    /// The highest cost of the paths that leave the function; `None` if all reach a check first.
    tail: Option<u32>,
}

impl Ahead {
    const CHECKED: Self = Self { row: 0, tail: None };
    const LEAVES: Self = Self { row: 0, tail: Some(0) };

    fn or(self, other: Self) -> Self {
        Self { row: self.row.max(other.row), tail: self.tail.max(other.tail) }
    }

    fn plus(self, cost: u32) -> Self {
        Self { row: self.row + cost, tail: self.tail.map(|tail| tail + cost) }
    }
}

/// A block whose end has been read.
#[derive(Clone, Copy, Default)]
struct Label {
    /// The cost after a branch to this label.
    branch: Ahead,
    /// The cost after an `if` whose condition is false.
    otherwise: Ahead,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Block {
    Plain,
    Loop,
    /// The target of a catch clause: the handler follows its end.
    Caught,
}

struct Step<'a> {
    operator: Operator<'a>,
    cost: u32,
    /// The block that it ends.
    ends: Option<Block>,
    /// The offset of the next instruction.
    end: usize,
}

/// The offsets at which to insert checks, in descending order. `imported` is the number of imported functions.
pub(super) fn places(body: &FunctionBody<'_>, imported: u32) -> Result<Vec<usize>, BinaryReaderError> {
    let (mut places, mut labels, mut ahead) = (Vec::new(), Vec::new(), Ahead::LEAVES);
    for step in steps(body, imported)?.iter().rev() {
        let is_call = matches!(
            step.operator,
            Operator::Call { .. } | Operator::CallIndirect { .. } | Operator::CallRef { .. }
        );
        if ahead.row + step.cost >= ROW
            || step.ends == Some(Block::Caught)
            || (is_call && ahead.tail > Some(TAIL))
        {
            places.push(step.end);
            ahead = Ahead::CHECKED;
        }
        ahead = before(step, ahead, &mut labels)?.plus(step.cost);
    }
    Ok(places)
}

fn steps<'a>(body: &FunctionBody<'a>, imported: u32) -> Result<Vec<Step<'a>>, BinaryReaderError> {
    let (mut steps, mut blocks) = (Vec::new(), Vec::new());
    let mut operators = body.get_operators_reader()?;
    while !operators.eof() {
        let (operator, at) = operators.read_with_offset()?;
        let mut ends = None;
        match &operator {
            Operator::Block { .. } | Operator::If { .. } => blocks.push(Block::Plain),
            Operator::Loop { .. } => blocks.push(Block::Loop),
            Operator::TryTable { try_table } => {
                for catch in &try_table.catches {
                    let (Catch::One { label, .. }
                    | Catch::OneRef { label, .. }
                    | Catch::All { label }
                    | Catch::AllRef { label }) = *catch;
                    // A loop begins with a check, and the function's own label only returns.
                    if let Some(target @ Block::Plain) = blocks.iter_mut().nth_back(label as usize) {
                        *target = Block::Caught;
                    }
                }
                blocks.push(Block::Plain);
            }
            Operator::End => ends = blocks.pop(),
            _ => {}
        }
        let cost = cost(&operator, body.as_bytes()[at - body.range().start], imported);
        steps.push(Step { operator, cost, ends, end: operators.original_position() });
    }
    Ok(steps)
}

fn cost(operator: &Operator<'_>, opcode: u8, imported: u32) -> u32 {
    match *operator {
        Operator::Call { function_index } | Operator::ReturnCall { function_index }
            if function_index < imported =>
        {
            HOST
        }
        Operator::CallIndirect { .. }
        | Operator::CallRef { .. }
        | Operator::ReturnCallIndirect { .. }
        | Operator::ReturnCallRef { .. }
        | Operator::Throw { .. }
        | Operator::ThrowRef
        | Operator::MemoryGrow { .. }
        | Operator::TableGrow { .. } => HOST,
        // Table accesses, loads and stores, `ref.func`, and all prefixed opcodes. The engine itself checks before a
        // large fill or copy.
        _ if matches!(opcode, 0x25..=0x3e | 0xd2 | 0xfb..) => ACCESS,
        _ => 1,
    }
}

/// The cost ahead of an instruction, excluding its own. Invalid code causes no failure here; the compiler rejects it.
fn before(step: &Step<'_>, after: Ahead, labels: &mut Vec<Label>) -> Result<Ahead, BinaryReaderError> {
    let to = |depth: u32| labels.iter().rev().nth(depth as usize).copied().unwrap_or_default().branch;
    Ok(match &step.operator {
        Operator::Br { relative_depth } => to(*relative_depth),
        Operator::BrIf { relative_depth }
        | Operator::BrOnNull { relative_depth }
        | Operator::BrOnNonNull { relative_depth }
        | Operator::BrOnCast { relative_depth, .. }
        | Operator::BrOnCastFail { relative_depth, .. } => after.or(to(*relative_depth)),
        Operator::BrTable { targets } => {
            let mut ahead = to(targets.default());
            for depth in targets.targets() {
                ahead = ahead.or(to(depth?));
            }
            ahead
        }
        Operator::End => {
            labels.push(Label {
                branch: if step.ends == Some(Block::Loop) { Ahead::CHECKED } else { after },
                otherwise: after,
            });
            after
        }
        Operator::Else => {
            let Label { branch, .. } = labels.pop().unwrap_or_default();
            labels.push(Label { branch, otherwise: after });
            branch
        }
        Operator::If { .. } => after.or(labels.pop().unwrap_or_default().otherwise),
        Operator::Block { .. } | Operator::TryTable { .. } => {
            labels.pop();
            after
        }
        Operator::Loop { .. } => labels.pop().unwrap_or_default().branch,
        // The module's own functions begin with a check.
        Operator::Call { .. } | Operator::ReturnCall { .. } if step.cost < HOST => Ahead::CHECKED,
        Operator::Unreachable => Ahead::CHECKED,
        Operator::Return
        | Operator::Throw { .. }
        | Operator::ThrowRef
        | Operator::ReturnCall { .. }
        | Operator::ReturnCallIndirect { .. }
        | Operator::ReturnCallRef { .. } => Ahead::LEAVES,
        _ => after,
    })
}
