//! A deterministic simulation of a whole cluster in one thread, driven by one seed. It runs the store's real code for
//! members, logs, snapshots, responses and watches, with a simulated clock, network and disks that inject faults.
//!
//! `world` runs a queue of events in order of simulated time. After every step of a member the [`oracle`] checks the
//! invariants. When the faults end the cluster must heal, and finally the clients' histories must be linearizable.
//! `docs/simulation.md` describes how to run and replay it.

mod ambush;
mod clients;
mod endings;
mod faults;
mod healing;
mod linearizability;
mod losses;
mod network;
mod node;
mod operator;
mod oracle;
mod profile;
mod second_life;
mod trace;
mod watchers;
mod world;

mod mutants;
mod tests;

use profile::Profile;
use world::World;

/// Simulated time since the beginning.
type Micros = u64;

/// Declares counters that can be listed by name.
macro_rules! counters {
    ($($name:ident)*) => {
        /// Event counts of a run, to check that the faults actually occurred.
        #[derive(Debug, Default, Clone, Copy)]
        struct Statistics { $($name: u64),* }

        impl Statistics {
            fn by_name(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name)),*].into_iter()
            }
        }
    };
}

counters! {
    events done unknown crashes partitions pauses disk_full sync_errors damaged resumed compacted watched terms snapshots received
    operations removed wiped flipped stepped_aside reseeded stopped saved second_lives
}

/// The result of a run without violations.
#[derive(Debug)]
struct Report {
    hash: u64,
    statistics: Statistics,
}

/// Runs one seed; the error describes the violation.
fn run(seed: u64, print: bool) -> Result<Report, String> {
    let run = || {
        let mut world = World::new(seed, Profile::draw(seed), print);
        world.run().map_err(|violation| format!("seed {seed}: {}", violation.0))?;
        Ok(world.report())
    };
    // A panic from one of the store's own assertions counts as a violation.
    std::panic::catch_unwind(run).unwrap_or_else(|panic| {
        let words = panic.downcast_ref::<String>().map(String::as_str);
        let words = words.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        Err(format!("seed {seed}: panicked: {words}"))
    })
}
