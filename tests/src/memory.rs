//! Corrupts the memory of a running process, as faulty RAM would.

use std::fs::{File, read_to_string};
use std::io;
use std::os::unix::fs::FileExt as _;

/// Bytes read at a time.
const PIECE_BYTES: usize = 1 << 20;

/// Flips a bit in the last byte of every occurrence of `wanted` in the process's writable memory; returns the number of
/// occurrences.
pub fn flip(process: u32, wanted: &[u8]) -> io::Result<usize> {
    let memory = File::options().read(true).write(true).open(format!("/proc/{process}/mem"))?;
    let mut places = 0;
    for line in read_to_string(format!("/proc/{process}/maps"))?.lines() {
        let Some((begin, end)) = writable(line) else { continue };
        let mut at = begin;
        while at < end {
            // Chunks overlap, so a match that spans two is found in the second.
            let mut piece = vec![0; PIECE_BYTES.min(usize::try_from(end - at).unwrap_or(PIECE_BYTES))];
            // Regions that were unmapped in the meantime cannot be read.
            let Ok(read @ 1..) = memory.read_at(&mut piece, at) else { break };
            for found in memchr::memmem::find_iter(&piece[..read], wanted) {
                let last = found + wanted.len() - 1;
                memory.write_all_at(&[piece[last] ^ 1], at + last as u64)?;
                places += 1;
            }
            let next = if read > wanted.len() { read - wanted.len() + 1 } else { read };
            at += next as u64;
        }
    }
    Ok(places)
}

/// Parses the bounds of a writable region from a line of the process's `maps`.
fn writable(line: &str) -> Option<(u64, u64)> {
    let (bounds, rest) = line.split_once(' ')?;
    let (begin, end) = bounds.split_once('-')?;
    let number = |text| u64::from_str_radix(text, 16).ok();
    if rest.starts_with("rw") { Some((number(begin)?, number(end)?)) } else { None }
}
