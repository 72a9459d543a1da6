//! Creates the WebAssembly runtime, which compiles guests in subprocesses of this binary.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use isopod_wasm::{Compiler, Config, Options, Runtime, Scheduling};

use crate::duration;

/// The hidden command that a compiler process runs.
pub(crate) const COMMAND: &str = "compile-for-node";
/// Memory limit of a compiler process. Compiling a Python interpreter with its libraries needs a fifth of it.
const MEMORY_BYTES: u64 = 2 << 30;
/// Keeps mimalloc from reserving address space up front.
const ENVIRONMENT: &[(&str, &str)] = &[("MIMALLOC_ARENA_RESERVE", "0")];

/// The flags of the WebAssembly runtime, for every command that runs nodes.
#[derive(clap::Args, Clone)]
#[group(id = "wasm")]
pub(crate) struct RuntimeArgs {
    /// How WebAssembly guests share the CPU. CPU limits apply either way
    #[arg(long, env = "ISOPOD_GUEST_SCHEDULING", value_name = "MODE", value_enum, default_value_t = GuestScheduling::Fair)]
    guest_scheduling: GuestScheduling,
    /// CPU time that compiling one WebAssembly artifact may use, summed over all threads; a number means seconds
    #[arg(long, env = "ISOPOD_COMPILE_CPU_SECONDS", value_name = "DURATION", default_value = format!("{:?}", isopod_wasm::DEFAULT_COMPILE_TIME), value_parser = duration::range("1s", "1d").default_unit("s").whole_seconds())]
    compile_cpu_seconds: Duration,
}

#[derive(clap::ValueEnum, Clone, Copy)]
enum GuestScheduling {
    /// Move long-running guests to background threads, and make busy containers yield to quiet ones
    Fair,
    /// Run all guests on the worker threads, in arrival order
    Off,
}

/// Arguments of a compiler process.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Memory limit in bytes
    memory: u64,
}

/// Compiles standard input. The parent process adds context to any error.
pub(crate) fn run(args: &Args) -> ExitCode {
    match isopod_wasm::compile(args.memory) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            crate::output::note(error);
            ExitCode::FAILURE
        }
    }
}

/// Starts the runtime of this process; compiled code is cached in `code`.
pub(crate) fn runtime(code: PathBuf, args: &RuntimeArgs) -> anyhow::Result<Runtime> {
    // This path still refers to the running binary after an upgrade has replaced the file.
    let program = PathBuf::from("/proc/self/exe");
    let compiler = Some(Compiler { program, verb: COMMAND, memory: MEMORY_BYTES, environment: ENVIRONMENT });
    let compile_time = args.compile_cpu_seconds;
    let mut options = Options::default();
    options.scheduling = match args.guest_scheduling {
        GuestScheduling::Fair => Scheduling::Fair,
        GuestScheduling::Off => Scheduling::Off,
    };
    Runtime::with_options(Config { compiler, compile_time, ..Config::new(code) }, options)
        .context("cannot start the WebAssembly runtime")
}
