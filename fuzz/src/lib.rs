//! Fuzz targets for the parsers that read untrusted or stored bytes.
//!
//! No input may make a target panic, or hold more memory than a multiple of the input. `fuzz/run` searches for such
//! inputs with libFuzzer; this crate's tests replay the seeds and the inputs in `regressions/`.

mod api;
mod memory;
mod proxy;
mod routes;
mod spdy;
mod spec;
mod store;

use std::path::Path;

#[global_allocator]
static ALLOCATOR: memory::Counting = memory::Counting;

/// One parser under test.
#[derive(Clone, Copy)]
pub struct Target {
    /// The name for `fuzz/run`.
    pub name: &'static str,
    seeds: fn() -> Vec<Vec<u8>>,
    bound: Bound,
    /// Returns whether the input was accepted.
    parse: fn(&[u8]) -> bool,
}

/// The most memory that a parser may hold: `factor` times the input, plus `base` bytes.
#[derive(Clone, Copy)]
struct Bound {
    factor: usize,
    base: usize,
}

/// For parsers whose output is little more than a copy of the input.
const COPIES: Bound = Bound { factor: 32, base: 1 << 20 };
/// For parsers that build trees or typed objects, which take some hundred bytes per field.
const TREES: Bound = Bound { factor: 256, base: 4 << 20 };

/// All targets.
pub fn targets() -> Vec<Target> {
    [spec::TARGETS, api::TARGETS, proxy::TARGETS, routes::TARGETS, spdy::TARGETS, store::TARGETS].concat()
}

impl Target {
    /// The seeds, and the inputs in `regressions/NAME`.
    pub fn corpus(&self) -> Vec<Vec<u8>> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions").join(self.name);
        let files = std::fs::read_dir(directory).into_iter().flatten();
        let regressions = files.map(|file| std::fs::read(file?.path()));
        (self.seeds)().into_iter().chain(regressions.map(|input| input.expect("readable file"))).collect()
    }

    /// Parses the seeds, so that tables which are built on first use do not count against a later input.
    pub fn warm_up(&self) {
        for seed in (self.seeds)() {
            (self.parse)(&seed);
        }
    }

    /// Returns whether the parser accepted `input`. Panics if the parser does, or if it exceeds its memory bound.
    pub fn check(&self, input: &[u8]) -> bool {
        let (is_accepted, peak) = memory::peak_of(|| (self.parse)(input));
        let allowed = input.len() * self.bound.factor + self.bound.base;
        assert!(peak <= allowed, "{} held {peak} bytes, more than {allowed}", self.name);
        is_accepted
    }
}

/// For parsers that are only ever given UTF-8.
fn text(input: &[u8], parse: impl FnOnce(&str) -> bool) -> bool {
    str::from_utf8(input).is_ok_and(parse)
}

fn texts(seeds: &[&str]) -> Vec<Vec<u8>> {
    seeds.iter().map(|seed| seed.as_bytes().to_vec()).collect()
}

/// Reads a file of the repository.
fn read(path: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read(&path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fuzz_target_survives_its_corpus_and_accepts_a_seed() {
        for target in targets() {
            println!("{}", target.name);
            target.warm_up();
            let accepted = target.corpus().iter().filter(|input| target.check(input)).count();
            assert!(accepted > 0, "{} rejects all of its seeds", target.name);
        }
    }

    #[test]
    fn every_directory_of_regressions_belongs_to_a_fuzz_target() {
        for directory in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/regressions")).unwrap() {
            let name = directory.unwrap().file_name();
            assert!(targets().iter().any(|target| name == target.name), "{name:?}");
        }
    }

    #[test]
    #[should_panic(expected = "greedy held")]
    fn a_fuzz_target_fails_beyond_its_memory_bound() {
        let parse = |_: &[u8]| std::hint::black_box(vec![0_u8; 2 << 20]).is_empty();
        Target { name: "greedy", seeds: Vec::new, bound: COPIES, parse }.check(b"x");
    }
}
