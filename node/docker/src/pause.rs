//! Builds the sandbox image from a pause program of a few hundred bytes, so that no image is pulled or shipped.
//!
//! Given an argument, the program creates the pod's network namespace, which takes a third of the time that the daemon
//! needs. It brings up loopback there and drops its privileges. If a step fails it exits: with 1 for `unshare`, 2 for
//! loopback, 3 for `setgroups`, 4 for `setresgid` and 5 for `setresuid`.
//!
//! It then ignores `SIGCHLD`, so that the kernel reaps orphans where containers share its process namespace, and waits.
//! As the first process of that namespace it ends only by `SIGKILL`.
//!
//! The sources are in `pause/`. After a change, raise the tag in [`IMAGE`] and rebuild for each `$cpu`:
//!
//! ```sh
//! $cpu-linux-gnu-as -o pause.o $cpu.s && $cpu-linux-gnu-objcopy -O binary -j .text pause.o $cpu.bin
//! ```

use std::io;

use isopod_images::archive;

/// The image's name in the Docker daemon.
pub(crate) const IMAGE: &str = "isopod.local/pause:3";
/// The argument that makes the program create its own network namespace.
pub(crate) const OWN_NETWORK: &str = "own-network";
/// The user and group ID that the program drops to.
pub(crate) const NOBODY: u32 = 65_535;

const BASE: u64 = 0x40_0000;
const HEADERS: usize = 64 + 56;

/// The program for one CPU.
struct Pause {
    /// The architecture as Go and Docker name it.
    architecture: &'static str,
    /// Its number in an ELF header.
    machine: u16,
    /// Position-independent code, followed by its data.
    code: &'static [u8],
}

const X86_64: Pause = Pause { architecture: "amd64", machine: 62, code: include_bytes!("pause/x86_64.bin") };
const AARCH64: Pause =
    Pause { architecture: "arm64", machine: 183, code: include_bytes!("pause/aarch64.bin") };

/// The image in `docker load` format. `None` for an unsupported architecture.
pub(crate) fn image(architecture: &str) -> Option<io::Result<Vec<u8>>> {
    let pause = [X86_64, AARCH64].into_iter().find(|pause| pause.architecture == architecture)?;
    Some(archive::of_program(IMAGE, architecture, "pause", &program(&pause)))
}

/// Builds an ELF file with a single segment that covers the whole file.
fn program(&Pause { machine, code, .. }: &Pause) -> Vec<u8> {
    let size = (HEADERS + code.len()) as u64;
    let mut file = Vec::with_capacity(HEADERS + code.len());
    file.extend_from_slice(b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0");
    for half in [2, machine] {
        file.extend_from_slice(&half.to_le_bytes());
    }
    file.extend_from_slice(&1_u32.to_le_bytes());
    for word in [BASE + HEADERS as u64, 64, 0] {
        file.extend_from_slice(&word.to_le_bytes());
    }
    file.extend_from_slice(&0_u32.to_le_bytes());
    for half in [64_u16, 56, 1, 0, 0, 0] {
        file.extend_from_slice(&half.to_le_bytes());
    }
    // A segment to load, readable and executable, from offset 0.
    for word in [1_u32, 5] {
        file.extend_from_slice(&word.to_le_bytes());
    }
    for word in [0, BASE, BASE, size, size, 0x1000] {
        file.extend_from_slice(&word.to_le_bytes());
    }
    file.extend_from_slice(code);
    file
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::{Path, PathBuf};
    use std::process::{Child, Command, Stdio};
    use std::time::{Duration, Instant};

    use super::*;

    const CPUS: [(&str, Pause); 2] = [("x86_64", X86_64), ("aarch64", AARCH64)];

    /// Kills the process when dropped.
    struct Running(Child);

    impl Drop for Running {
        fn drop(&mut self) {
            self.0.kill().ok();
            self.0.wait().ok();
        }
    }

    fn install(directory: &Path, pause: &Pause) -> PathBuf {
        let path = directory.join(pause.architecture);
        fs::write(&path, program(pause)).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    #[allow(clippy::disallowed_methods, reason = "a synchronous test polls another process")]
    fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !is_done() {
            assert!(Instant::now() < deadline, "timed out waiting until {what}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Starts the program for this CPU, and waits for its last step: ignoring signal 17.
    fn start(directory: &Path, args: &[&str]) -> Running {
        let (_, pause) = CPUS.into_iter().find(|(cpu, _)| *cpu == std::env::consts::ARCH).unwrap();
        let running = Running(Command::new(install(directory, &pause)).args(args).spawn().unwrap());
        wait_until("it ignores SIGCHLD", || status(running.0.id(), "SigIgn:", 16) & (1 << 16) != 0);
        running
    }

    /// The first number of a line of the process's status.
    fn status(pid: u32, line: &str, radix: u32) -> u64 {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|known| known.strip_prefix(line)).unwrap();
        u64::from_str_radix(line.split_whitespace().next().unwrap(), radix).unwrap()
    }

    #[test]
    fn the_program_runs_until_it_is_killed() {
        let directory = tempfile::tempdir().unwrap();
        let mut running = start(directory.path(), &[]);
        assert!(running.0.try_wait().unwrap().is_none(), "it waits");
    }

    #[test]
    #[ignore = "needs root"]
    fn the_program_creates_a_network_and_drops_its_privileges() {
        let directory = tempfile::tempdir().unwrap();
        let running = start(directory.path(), &[OWN_NETWORK]);
        let pid = running.0.id();
        let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
        assert_ne!(network(&pid.to_string()), network("self"));
        let routes = fs::read_to_string(format!("/proc/{pid}/net/fib_trie")).unwrap();
        assert!(routes.contains("127.0.0.1"), "loopback is up: {routes}");
        assert_eq!(["Uid:", "Gid:"].map(|line| status(pid, line, 10)), [u64::from(NOBODY); 2]);
        assert_eq!(status(pid, "CapEff:", 16), 0);
    }

    /// Runs the program as root in a user namespace with only the given numbers of group and user IDs.
    fn start_confined(cpu: &str, path: &Path, setgroups: &str, gids: u32, uids: u32) -> Running {
        let mut command = Command::new("unshare");
        command.args(["--user", "sh", "-c", r#"echo && read -r _ && exec "$@""#, "sh"]);
        if cpu != std::env::consts::ARCH {
            command.arg(format!("qemu-{cpu}"));
        }
        command.arg(path).arg(OWN_NETWORK).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut running = Running(command.spawn().unwrap());
        running.0.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let set = |file, text: &str| fs::write(format!("/proc/{}/{file}", running.0.id()), text).unwrap();
        set("setgroups", setgroups);
        set("gid_map", &format!("0 0 {gids}"));
        set("uid_map", &format!("0 0 {uids}"));
        running.0.stdin.take().unwrap().write_all(b"\n").unwrap();
        running
    }

    #[test]
    #[ignore = "needs root"]
    fn the_program_exits_if_it_cannot_drop_its_privileges() {
        let (directory, all) = (tempfile::tempdir().unwrap(), NOBODY + 1);
        for (cpu, pause) in CPUS {
            let path = install(directory.path(), &pause);
            for (setgroups, gids, uids, code) in
                [("deny", all, all, 3), ("allow", 1, all, 4), ("allow", all, 1, 5)]
            {
                let mut running = start_confined(cpu, &path, setgroups, gids, uids);
                wait_until("it exits", || running.0.try_wait().unwrap().is_some());
                assert_eq!(running.0.wait().unwrap().code(), Some(code), "{cpu}");
            }
            let running = start_confined(cpu, &path, "allow", all, all);
            wait_until("it drops root", || status(running.0.id(), "Uid:", 10) == u64::from(NOBODY));
        }
    }

    #[test]
    fn the_pause_binaries_match_their_assembly_sources() {
        let directory = tempfile::tempdir().unwrap();
        for (cpu, pause) in CPUS {
            let run = |tool: &str, args: &[&str]| {
                let tool = format!("{cpu}-linux-gnu-{tool}");
                let status = Command::new(&tool).args(args).current_dir(&directory).status();
                assert!(status.unwrap_or_else(|error| panic!("{tool}: {error}")).success(), "{tool}");
            };
            run("as", &["-o", "pause.o", &format!("{}/src/pause/{cpu}.s", env!("CARGO_MANIFEST_DIR"))]);
            run("objcopy", &["-O", "binary", "-j", ".text", "pause.o", "pause.bin"]);
            assert_eq!(fs::read(directory.path().join("pause.bin")).unwrap(), pause.code, "{cpu}");
        }
    }

    #[test]
    fn an_unknown_architecture_has_no_image() {
        assert!(image("s390x").is_none());
        assert!(image("arm64").is_some_and(|image| image.is_ok()));
    }
}
