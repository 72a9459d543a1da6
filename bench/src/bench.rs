//! What every measurement needs to know: the binary under test, the folder to work in, the machine.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};

use crate::disk;
use crate::figure::number;

/// One run of the benchmarks.
pub(crate) struct Bench {
    /// The `isopod` binary under test.
    pub(crate) isopod: PathBuf,
    /// Where clusters keep their data.
    pub(crate) dir: PathBuf,
}

impl Bench {
    /// Finds the binary: `$ISOPOD_BIN`, or `isopod` beside this program.
    pub(crate) fn new(dir: Option<PathBuf>) -> anyhow::Result<Bench> {
        let isopod = match std::env::var_os("ISOPOD_BIN") {
            Some(path) => PathBuf::from(path),
            None => std::env::current_exe().context("cannot find this program")?.with_file_name("isopod"),
        };
        ensure!(
            isopod.is_file(),
            "there is no {}: build it with `cargo build --release`, or name a binary in $ISOPOD_BIN",
            isopod.display()
        );
        Ok(Bench { isopod, dir: dir.unwrap_or_else(std::env::temp_dir) })
    }

    /// Two lines on the machine, for whoever reads the figures later: its cores, how busy it is, how fast its disk.
    pub(crate) async fn machine(&self) -> anyhow::Result<String> {
        let cores = std::thread::available_parallelism()?;
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let load = load.split(' ').next().unwrap_or("unknown").to_owned();
        let dir = self.dir.clone();
        let syncs = tokio::task::spawn_blocking(move || disk::syncs_per_second(&dir)).await??;
        Ok(format!(
            "{}\n{cores} cores, load {load} before the run; {} does {} fdatasync/s of 256 bytes\n",
            self.isopod.display(),
            self.dir.display(),
            number(syncs)
        ))
    }
}

/// The time of all processors since the machine began, in clock ticks (proc_stat(5)).
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ticks {
    all: u64,
    /// In which the host of a virtual machine ran something else, though this one had work.
    stolen: u64,
}

impl Ticks {
    /// Both are 0 where the kernel does not say.
    pub(crate) fn now() -> Ticks {
        Ticks::of(&std::fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    fn of(stat: &str) -> Ticks {
        // What comes after the eighth column is part of the first two.
        let columns = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = columns.map_while(|ticks| ticks.parse().ok()).collect();
        Ticks { all: ticks.iter().sum(), stolen: ticks.get(7).copied().unwrap_or(0) }
    }

    /// A line on what the host took meanwhile, if anything: with 1 % and more a p99 may be the host's.
    pub(crate) fn stolen_since(&self) -> String {
        let line = |percent| {
            format!("\nthe machine's host took {} % of the processors' time (steal)\n", number(percent))
        };
        self.percent_stolen_since().map(line).unwrap_or_default()
    }

    /// What the host took meanwhile of all processors' time, if anything.
    pub(crate) fn percent_stolen_since(&self) -> Option<f64> {
        let now = Ticks::now();
        let stolen = now.stolen.saturating_sub(self.stolen);
        (stolen > 0).then(|| 100.0 * stolen as f64 / now.all.saturating_sub(self.all) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_the_eighth_column() {
        let stat = "cpu  100 20 30 400 5 0 5 40 70 0\ncpu0 1 2 3 4 5 6 7 8 9 0\n";
        assert_eq!(Ticks::of(stat), Ticks { all: 600, stolen: 40 });
        assert_eq!(Ticks::of(""), Ticks::default());
    }
}
