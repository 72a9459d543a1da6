//! The entry points of libFuzzer, which supplies `main`. Started by `fuzz/run`.
//!
//! `ISOPOD_FUZZ_TARGET` selects the target; without it, the targets are listed. The seeds are written to the directory
//! `ISOPOD_FUZZ_CORPUS`.

#![no_main]
#![expect(unsafe_code, reason = "libFuzzer has a C interface")]
#![expect(clippy::print_stdout, reason = "the list of targets is the output")]

use std::ffi::{c_char, c_int};
use std::path::Path;
use std::sync::OnceLock;

use isopod_fuzz::{Target, targets};

#[link(name = "fuzzer", kind = "static")]
#[link(name = "stdc++")]
unsafe extern "C" {}

static TARGET: OnceLock<Target> = OnceLock::new();

#[unsafe(no_mangle)]
extern "C" fn LLVMFuzzerInitialize(_argc: *mut c_int, _argv: *mut *mut *mut c_char) -> c_int {
    let Ok(name) = std::env::var("ISOPOD_FUZZ_TARGET") else {
        targets().iter().for_each(|target| println!("{}", target.name));
        std::process::exit(0);
    };
    let Some(target) = targets().into_iter().find(|target| target.name == name) else {
        eprintln!("error: unknown target {name:?}; see fuzz/run --list");
        std::process::exit(2);
    };
    if let Some(directory) = std::env::var_os("ISOPOD_FUZZ_CORPUS") {
        write_corpus(&target, directory.as_ref()).expect("cannot write the corpus");
    }
    // Abort, so that libFuzzer saves the input even if the parser would catch the panic.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
    TARGET.get_or_init(|| target).warm_up();
    0
}

fn write_corpus(target: &Target, directory: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut inputs = target.corpus().into_iter().enumerate();
    inputs.try_for_each(|(index, input)| std::fs::write(directory.join(format!("seed-{index}")), input))
}

/// # Safety
///
/// `data` must point to `size` readable bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn LLVMFuzzerTestOneInput(data: *const u8, size: usize) -> c_int {
    // SAFETY: libFuzzer passes a non-null buffer of `size` bytes that outlives the call.
    let input = unsafe { std::slice::from_raw_parts(data, size) };
    TARGET.get().expect("libFuzzer initialises first").check(input);
    0
}
