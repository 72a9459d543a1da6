//! An adjustable wall clock for the processes that a test starts, like `faketime`.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::command::run;

/// A preload library that adds an offset from a file to the wall clock. Monotonic clocks are unaffected.
const SOURCE: &str = "
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static const volatile long *shift;
int clock_gettime(clockid_t id, struct timespec *at) {
    long failed = syscall(SYS_clock_gettime, id, at);
    if (failed || id != CLOCK_REALTIME) return (int)failed;
    if (!shift) {
        int file = open(SHIFT, O_RDONLY | O_CLOEXEC);
        shift = mmap(0, sizeof(long), PROT_READ, MAP_SHARED, file, 0);
        close(file);
    }
    at->tv_sec += *shift;
    return 0;
}
";

/// A clock that a test can set.
pub struct Clock {
    directory: TempDir,
}

impl Clock {
    /// Creates a clock with no offset.
    #[track_caller]
    pub fn new() -> Clock {
        let clock = Clock { directory: tempfile::tempdir().expect("a temporary directory") };
        let source = clock.directory.path().join("clock.c");
        std::fs::write(&source, SOURCE).expect("it can be written");
        std::fs::write(clock.shift(), 0_i64.to_ne_bytes()).expect("it can be written");
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", &format!("-DSHIFT=\"{}\"", clock.shift().display()), "-o"]);
        run(compile.arg(clock.library()).arg(source), "").ok();
        clock
    }

    /// Sets the offset from the real time, for all processes that use this clock.
    pub fn set(&self, seconds: i64) {
        // Write in place, because the processes have the file mapped.
        let mut file = File::options().write(true).open(self.shift()).expect("it was made above");
        file.write_all(&seconds.to_ne_bytes()).expect("it can be written");
    }

    /// The environment variable that makes a process use this clock.
    pub fn variable(&self) -> (&'static str, PathBuf) {
        ("LD_PRELOAD", self.library())
    }

    fn library(&self) -> PathBuf {
        self.directory.path().join("clock.so")
    }

    fn shift(&self) -> PathBuf {
        self.directory.path().join("shift")
    }
}

impl Default for Clock {
    fn default() -> Self {
        Clock::new()
    }
}
