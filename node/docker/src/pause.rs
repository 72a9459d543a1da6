//! The image of the container that holds a pod's network: one program of some hundred bytes that does nothing,
//! written here, so that no image has to be pulled or shipped.
//!
//! Given an argument, it makes the pod's network itself, which takes a third of the time that the daemon needs for
//! that: it leaves the machine's network for a new one, raises the loopback interface there, and gives up all rights.
//! Then it ignores `SIGCHLD`, so that the kernel forgets processes that end below it where containers share its process
//! namespace, and waits for signals. As the first process of its namespace it is ended by `SIGKILL` only.

use std::io;

use isopod_images::archive;

/// The image's name in the Docker daemon.
pub(crate) const IMAGE: &str = "isopod.local/pause:2";
/// The argument with which the program makes a network of its own.
pub(crate) const OWN_NETWORK: &str = "own-network";
/// The user and group as which it waits.
pub(crate) const NOBODY: u32 = 65_535;

const BASE: u64 = 0x40_0000;
const HEADERS: usize = 64 + 56;
/// What the code refers to: `IGNORE`, a `sigaction` of `SIG_IGN`, no flags, no restorer and an empty mask; then
/// `LOOPBACK`, an `ifreq` that says `IFF_UP | IFF_RUNNING` of `lo`.
const DATA: [u64; 9] = [1, 0, 0, 0, 0x6f6c, 0, 0x41, 0, 0];

#[rustfmt::skip]
const X86_64: [u8; 152] = [
    0x48, 0x83, 0x3c, 0x24, 0x01, // cmp qword ptr [rsp], 1
    0x74, 0x5e, // je to rt_sigaction: without an argument it keeps its network
    0xb8, 0x10, 0x01, 0x00, 0x00, // mov eax, 272: unshare(CLONE_NEWNET)
    0xbf, 0x00, 0x00, 0x00, 0x40, // mov edi, 1073741824
    0x0f, 0x05, // syscall
    0x85, 0xc0, // test eax, eax
    0x75, 0x72, // jne to exit
    0xb8, 0x29, 0x00, 0x00, 0x00, // mov eax, 41: socket(AF_INET, SOCK_DGRAM, 0)
    0xbf, 0x02, 0x00, 0x00, 0x00, // mov edi, 2
    0xbe, 0x02, 0x00, 0x00, 0x00, // mov esi, 2
    0x31, 0xd2, // xor edx, edx
    0x0f, 0x05, // syscall
    0x89, 0xc7, // mov edi, eax
    0xb8, 0x10, 0x00, 0x00, 0x00, // mov eax, 16: ioctl(socket, SIOCSIFFLAGS, &LOOPBACK)
    0xbe, 0x14, 0x89, 0x00, 0x00, // mov esi, 35092
    0x48, 0x8d, 0x15, 0x7b, 0x00, 0x00, 0x00, // lea rdx, LOOPBACK
    0x0f, 0x05, // syscall
    0x85, 0xc0, // test eax, eax
    0x75, 0x46, // jne to exit
    0xb8, 0x74, 0x00, 0x00, 0x00, // mov eax, 116: setgroups(0, NULL)
    0x31, 0xff, // xor edi, edi
    0x31, 0xf6, // xor esi, esi
    0x0f, 0x05, // syscall
    0xbf, 0xff, 0xff, 0x00, 0x00, // mov edi, 65535
    0x89, 0xfe, // mov esi, edi
    0x89, 0xfa, // mov edx, edi
    0xb8, 0x77, 0x00, 0x00, 0x00, // mov eax, 119: setresgid(65535, …)
    0x0f, 0x05, // syscall
    0xb8, 0x75, 0x00, 0x00, 0x00, // mov eax, 117: setresuid(65535, …)
    0x0f, 0x05, // syscall
    0xb8, 0x0d, 0x00, 0x00, 0x00, // mov eax, 13: rt_sigaction(SIGCHLD, &IGNORE, NULL, 8)
    0xbf, 0x11, 0x00, 0x00, 0x00, // mov edi, 17
    0x48, 0x8d, 0x35, 0x22, 0x00, 0x00, 0x00, // lea rsi, IGNORE
    0x31, 0xd2, // xor edx, edx
    0x41, 0xba, 0x08, 0x00, 0x00, 0x00, // mov r10d, 8
    0x0f, 0x05, // syscall
    0xb8, 0x22, 0x00, 0x00, 0x00, // mov eax, 34: pause()
    0x0f, 0x05, // syscall
    0xeb, 0xf7, // jmp to pause
    0xb8, 0x3c, 0x00, 0x00, 0x00, // mov eax, 60: exit(1)
    0xbf, 0x01, 0x00, 0x00, 0x00, // mov edi, 1
    0x0f, 0x05, // syscall
    0x0f, 0x1f, 0x00, // to a multiple of 8
];

#[rustfmt::skip]
const AARCH64: [u32; 46] = [
    0xf940_03e9, // ldr x9, [sp]
    0xf100_053f, // cmp x9, #1
    0x5400_0360, // b.eq to rt_sigaction: without an argument it keeps its network
    0xd280_0c28, // mov x8, #97: unshare(CLONE_NEWNET)
    0xd2a8_0000, // mov x0, #1073741824
    0xd400_0001, // svc #0
    0xb500_04a0, // cbnz x0 to exit
    0xd280_18c8, // mov x8, #198: socket(AF_INET, SOCK_DGRAM, 0)
    0xd280_0040, // mov x0, #2
    0xd280_0041, // mov x1, #2
    0xd280_0002, // mov x2, #0
    0xd400_0001, // svc #0
    0xd280_03a8, // mov x8, #29: ioctl(socket, SIOCSIFFLAGS, &LOOPBACK)
    0xd291_2281, // mov x1, #35092
    0x1000_0502, // adr x2, LOOPBACK
    0xd400_0001, // svc #0
    0xb500_0360, // cbnz x0 to exit
    0xd280_13e8, // mov x8, #159: setgroups(0, NULL)
    0xd280_0000, // mov x0, #0
    0xd280_0001, // mov x1, #0
    0xd400_0001, // svc #0
    0xd280_12a8, // mov x8, #149: setresgid(65535, …)
    0xd29f_ffe0, // mov x0, #65535
    0xd29f_ffe1, // mov x1, #65535
    0xd29f_ffe2, // mov x2, #65535
    0xd400_0001, // svc #0
    0xd280_1268, // mov x8, #147: setresuid(65535, …)
    0xd29f_ffe0, // mov x0, #65535
    0xd400_0001, // svc #0
    0xd280_10c8, // mov x8, #134: rt_sigaction(SIGCHLD, &IGNORE, NULL, 8)
    0xd280_0220, // mov x0, #17
    0x1000_01e1, // adr x1, IGNORE
    0xd280_0002, // mov x2, #0
    0xd280_0103, // mov x3, #8
    0xd400_0001, // svc #0
    0xd280_0928, // mov x8, #73: ppoll(NULL, 0, NULL, NULL, 0)
    0xd280_0000, // mov x0, #0
    0xd280_0001, // mov x1, #0
    0xd280_0002, // mov x2, #0
    0xd280_0003, // mov x3, #0
    0xd280_0004, // mov x4, #0
    0xd400_0001, // svc #0
    0x17ff_fff9, // b to ppoll
    0xd280_0ba8, // mov x8, #93: exit(1)
    0xd280_0020, // mov x0, #1
    0xd400_0001, // svc #0
];

/// The image as `docker load` takes it. `architecture` is in Go's words; `None` for one that is not known here.
pub(crate) fn image(architecture: &str) -> Option<io::Result<Vec<u8>>> {
    let (machine, code) = match architecture {
        "amd64" => (62, X86_64.to_vec()),
        "arm64" => (183, AARCH64.iter().flat_map(|word| word.to_le_bytes()).collect()),
        _ => return None,
    };
    Some(archive::of_program(IMAGE, architecture, "pause", &program(machine, &code)))
}

/// An ELF file of one segment that holds all of it.
fn program(machine: u16, code: &[u8]) -> Vec<u8> {
    let size = (HEADERS + code.len() + size_of_val(&DATA)) as u64;
    let mut file = Vec::with_capacity(HEADERS + code.len() + size_of_val(&DATA));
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
    file.extend(DATA.iter().flat_map(|word| word.to_le_bytes()));
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts the program and waits until it waits.
    fn start(folder: &std::path::Path, args: &[&str]) -> Option<std::process::Child> {
        let path = folder.join("pause");
        let (machine, code) = match std::env::consts::ARCH {
            "x86_64" => (62, X86_64.to_vec()),
            _ => return None,
        };
        std::fs::write(&path, program(machine, &code)).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let child = std::process::Command::new(&path).args(args).spawn().unwrap();
        let until = std::time::Instant::now() + std::time::Duration::from_secs(10);
        // Signal 17 is ignored once the program has done its last step.
        while status(child.id(), "SigIgn:", 16) & (1 << 16) == 0 && std::time::Instant::now() < until {
            std::thread::yield_now();
        }
        Some(child)
    }

    /// The first number of a line of the process's status.
    fn status(pid: u32, line: &str, radix: u32) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|known| known.strip_prefix(line)).unwrap();
        u64::from_str_radix(line.split_whitespace().next().unwrap(), radix).unwrap()
    }

    #[test]
    fn the_program_runs_until_it_is_killed() {
        let folder = tempfile::tempdir().unwrap();
        let Some(mut child) = start(folder.path(), &[]) else { return };
        assert_ne!(status(child.id(), "SigIgn:", 16) & (1 << 16), 0);
        assert!(child.try_wait().unwrap().is_none(), "it waits");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn the_program_makes_a_network_and_gives_up_its_rights() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let Some(mut child) = start(folder.path(), &[OWN_NETWORK]) else { return };
        let network = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
        assert_ne!(network(&child.id().to_string()), network("self"));
        let routes = std::fs::read_to_string(format!("/proc/{}/net/fib_trie", child.id())).unwrap();
        assert!(routes.contains("127.0.0.1"), "loopback is up: {routes}");
        assert_eq!(status(child.id(), "Uid:", 10), u64::from(NOBODY));
        assert_eq!(status(child.id(), "CapEff:", 16), 0);
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn the_code_ends_where_its_data_begins() {
        // Both programs find it by its distance.
        assert_eq!((X86_64.len(), AARCH64.len() * 4), (0x98, 0xb8));
    }

    #[test]
    fn an_unknown_architecture_has_no_image() {
        assert!(image("s390x").is_none());
        assert!(image("arm64").is_some_and(|image| image.is_ok()));
    }
}
