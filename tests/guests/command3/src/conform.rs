//! What the specifications of WASI 0.3 promise, asked of the host one by one: a line for each promise.
#[path = "../../checks.rs"]
mod checks;
mod files;
mod sockets;

use std::pin::pin;

use futures::future::{Either, select};
use wasip3::clocks::{monotonic_clock, system_clock};
use wasip3::random::{insecure, insecure_seed, random};

use self::checks::{Checks, stream_of};

/// Takes a folder to write in, and one that is read-only. `service3` asks for what is promised of HTTP.
pub async fn check(folder: &str, read_only: &str) -> String {
    let mut checks = Checks(Vec::new());
    files::check(&mut checks, folder, read_only).await;
    clocks(&mut checks).await;
    randomness(&mut checks);
    let (input, ended) = wasip3::cli::stdin::read_via_stream();
    checks
        .check("cli: standard input is at its end", input.collect().await.is_empty() && ended.await.is_ok());
    checks.check("cli: output is no terminal", wasip3::cli::terminal_stdout::get_terminal_stdout().is_none());
    sockets::check(&mut checks).await;
    checks.0.join("\n")
}

async fn clocks(checks: &mut Checks) {
    const PAUSE_NS: u64 = 20_000_000;
    const HOUR_NS: u64 = 3_600_000_000_000;
    let before = monotonic_clock::now();
    monotonic_clock::wait_for(PAUSE_NS).await;
    let after = monotonic_clock::now();
    checks.check("clocks: a duration is waited for", after - before >= PAUSE_NS);
    monotonic_clock::wait_until(after + PAUSE_NS).await;
    checks.check("clocks: and so is a mark", monotonic_clock::now() >= after + PAUSE_NS);
    let (later, past) = (monotonic_clock::wait_until(after + HOUR_NS), monotonic_clock::wait_until(before));
    let is_past = matches!(select(pin!(later), pin!(past)).await, Either::Right(_));
    checks.check("clocks: a mark that has passed comes first, and the other wait is cancelled", is_past);
    let now = system_clock::now();
    checks.check("clocks: the time of day", now.seconds > 1_700_000_000 && now.nanoseconds < 1_000_000_000);
    checks.check(
        "clocks: resolutions",
        monotonic_clock::get_resolution() > 0 && system_clock::get_resolution() > 0,
    );
}

fn randomness(checks: &mut Checks) {
    let (one, other) = (random::get_random_bytes(64), random::get_random_bytes(64));
    checks.check("random: some bytes, never the same", (1..=64).contains(&one.len()) && one != other);
    checks.check("random: none if none are asked for", random::get_random_bytes(0).is_empty());
    checks.check("random: numbers", random::get_random_u64() != random::get_random_u64());
    let some = insecure::get_insecure_random_bytes(16).len();
    checks.check("random: insecure bytes", (1..=16).contains(&some));
    checks.check("random: a seed", insecure_seed::get_insecure_seed() != (0, 0));
}
