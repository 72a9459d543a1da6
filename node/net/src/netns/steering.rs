//! Steers connections and datagrams inside a pod's network namespace to the proxy's sockets, with a BPF `sk_lookup`
//! program (Linux 5.9).
//!
//! The pod's programs often listen on all addresses at the port of a Service, so the proxy cannot bind that port. It
//! listens on ports of its own instead. The program steers TCP for specific addresses to specific listeners, all
//! other TCP that is not for the pod to a catch-all listener, and UDP likewise.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};

use libc::{AF_INET, IPPROTO_TCP, IPPROTO_UDP};

/// Maximum listeners per namespace. The map takes 16 bytes per entry, used or not.
const LISTENERS_MAX: u32 = 1024;
/// Maximum addresses per namespace at which connections are refused.
const REFUSED_MAX: u32 = 8192;

// From `linux/bpf.h`.
const MAP_CREATE: i32 = 0;
const MAP_UPDATE_ELEM: i32 = 2;
const MAP_DELETE_ELEM: i32 = 3;
const PROG_LOAD: i32 = 5;
const LINK_CREATE: i32 = 28;
const MAP_TYPE_HASH: u32 = 1;
const MAP_TYPE_SOCKHASH: u32 = 18;
const NO_PREALLOC: u32 = 1;
const PROG_TYPE_SK_LOOKUP: u32 = 30;
const ATTACH_SK_LOOKUP: u32 = 36;

/// The steering program of one namespace. After it is dropped, the kernel's normal socket lookup applies.
#[derive(Debug)]
pub struct Steering {
    /// The listeners by address.
    listeners: OwnedFd,
    /// Addresses at which connections are refused.
    refused: OwnedFd,
    _link: OwnedFd,
}

impl Steering {
    /// Attaches the program to the namespace of the pod with the address `own`. Fails if the kernel lacks support or
    /// this process lacks permission.
    #[expect(unsafe_code, reason = "calls bpf(2)")]
    pub fn new(network: &File, own: Ipv4Addr) -> io::Result<Self> {
        let (key_bytes, value_bytes) = (size_of::<Key>() as u32, size_of::<RawFd>() as u32);
        // SAFETY: these are the first five fields for MAP_CREATE. None is a pointer, and it returns a descriptor.
        let map = |kind, entries, flags| unsafe {
            open(MAP_CREATE, &[kind, key_bytes, value_bytes, entries, flags])
        };
        let listeners = map(MAP_TYPE_SOCKHASH, LISTENERS_MAX, 0)?;
        let refused = map(MAP_TYPE_HASH, REFUSED_MAX, NO_PREALLOC)?;
        let code = program(listeners.as_raw_fd(), refused.as_raw_fd(), own);
        let load = Load {
            kind: PROG_TYPE_SK_LOOKUP,
            count: code.len() as u32,
            code: code.as_ptr(),
            license: c"Apache-2.0".as_ptr(),
            log: [0; 4],
            kernel: 0,
            flags: 0,
            name: [0; 16],
            interface: 0,
            attach: ATTACH_SK_LOOKUP,
        };
        // SAFETY: `Load` has the layout for PROG_LOAD, which returns a descriptor. `code` holds `count` instructions and
        // outlives the call, the licence is a C string, and there is no log buffer to write to.
        let program = unsafe { open(PROG_LOAD, &load) }?;
        let attach = [program.as_raw_fd(), network.as_raw_fd(), ATTACH_SK_LOOKUP as i32, 0];
        // SAFETY: these are the first four fields for LINK_CREATE. None is a pointer, and it returns a descriptor.
        let link = unsafe { open(LINK_CREATE, &attach) }?;
        Ok(Self { listeners, refused, _link: link })
    }

    /// Steers connections for `at` to `listener`, until the listener is closed.
    pub fn lead(&self, at: SocketAddrV4, listener: &impl AsFd) -> io::Result<()> {
        self.set(&self.listeners, &Key::of(at), listener.as_fd().as_raw_fd())
    }

    /// Steers connections for any port of `address` to `listener`, unless the port has its own listener or they come
    /// from `address` itself.
    pub fn lead_all(&self, address: Ipv4Addr, listener: &impl AsFd) -> io::Result<()> {
        self.set(&self.listeners, &Key::of(SocketAddrV4::new(address, 0)), listener.as_fd().as_raw_fd())
    }

    /// Undoes [`Self::lead_all`].
    pub fn forget(&self, address: Ipv4Addr) {
        self.delete(&self.listeners, &Key::of(SocketAddrV4::new(address, 0)));
    }

    /// Steers datagrams for `at` to `socket`, until the socket is closed.
    pub fn lead_datagrams(&self, at: SocketAddrV4, socket: &impl AsFd) -> io::Result<()> {
        let Key { address, port } = Key::of(at);
        let key = Key { address, port: port | DATAGRAMS as u32 };
        self.set(&self.listeners, &key, socket.as_fd().as_raw_fd())
    }

    /// Steers all other datagrams to `socket`, except those for the pod itself.
    pub fn lead_other_datagrams(&self, socket: &impl AsFd) -> io::Result<()> {
        let key = Key { address: [0; 4], port: DATAGRAMS as u32 };
        self.set(&self.listeners, &key, socket.as_fd().as_raw_fd())
    }

    /// Steers all other connections to `listener`, except those for the pod itself. Their local address is the original
    /// destination.
    pub fn lead_others(&self, listener: &impl AsFd) -> io::Result<()> {
        self.set(&self.listeners, &Key::OTHERS, listener.as_fd().as_raw_fd())
    }

    /// Whether connections to this address go to the catch-all listener, in any pod that does not have the address
    /// itself.
    pub fn is_other(address: IpAddr) -> bool {
        matches!(address, IpAddr::V4(address) if !matches!(address.octets(), [127, 0, _, _]))
    }

    /// Refuses connections to `at`, as if nothing listened there.
    pub fn refuse(&self, at: SocketAddrV4) -> io::Result<()> {
        self.set(&self.refused, &Key::of(at), 0)
    }

    /// Undoes [`Self::refuse`].
    pub fn admit(&self, at: SocketAddrV4) {
        self.delete(&self.refused, &Key::of(at));
    }

    #[expect(unsafe_code, reason = "calls bpf(2)")]
    fn set(&self, map: &OwnedFd, key: &Key, value: RawFd) -> io::Result<()> {
        let update = Update { map: map.as_raw_fd(), key, value: &value, flags: 0 };
        // SAFETY: `Update` has the layout for this command, and both maps have keys of `Key` and values of `RawFd`.
        unsafe { call(MAP_UPDATE_ELEM, &update) }.map(drop)
    }

    /// Removes an entry if there is one.
    #[expect(unsafe_code, reason = "calls bpf(2)")]
    fn delete(&self, map: &OwnedFd, key: &Key) {
        // SAFETY: `Delete` has the layout for this command, and both maps have keys of `Key`.
        unsafe { call(MAP_DELETE_ELEM, &Delete { map: map.as_raw_fd(), key }) }.ok();
    }
}

/// The flag in a key's port that marks it as UDP.
const DATAGRAMS: i32 = 1 << 16;

/// A map key: a destination address in the format of `struct bpf_sk_lookup`.
#[repr(C)]
struct Key {
    address: [u8; 4],
    port: u32,
}

impl Key {
    /// The key of the catch-all listener. No connection has this destination.
    const OTHERS: Self = Self { address: [0; 4], port: 0 };

    fn of(at: SocketAddrV4) -> Self {
        Self { address: at.ip().octets(), port: at.port().into() }
    }
}

#[repr(C)]
struct Update<'a> {
    map: RawFd,
    key: &'a Key,
    value: &'a RawFd,
    flags: u64,
}

#[repr(C)]
struct Delete<'a> {
    map: RawFd,
    key: &'a Key,
}

#[repr(C)]
struct Load {
    kind: u32,
    count: u32,
    code: *const u64,
    license: *const libc::c_char,
    log: [u32; 4],
    kernel: u32,
    flags: u32,
    name: [u8; 16],
    interface: u32,
    attach: u32,
}

// Opcodes. Registers: 0 holds results, 1 to 5 are arguments, 6 to 9 are callee-saved, and 10 is the frame pointer.
const COPY: u8 = 0xbf;
const SET: u8 = 0xb7;
const SET_WIDE: u8 = 0x18;
const ADD: u8 = 0x07;
const OR: u8 = 0x4f;
const XOR: u8 = 0xaf;
const AND_32: u8 = 0x54;
const READ: u8 = 0x61;
const WRITE: u8 = 0x63;
const CALL: u8 = 0x85;
const IF_SAME: u8 = 0x15;
const IF_SAME_32: u8 = 0x16;
const UNLESS_SAME: u8 = 0x55;
const EXIT: u8 = 0x95;
// BPF helper functions.
const MAP_LOOKUP_ELEM: i32 = 1;
const SK_RELEASE: i32 = 86;
const SK_ASSIGN: i32 = 124;
// Field offsets in `struct bpf_sk_lookup`.
const FAMILY: i16 = 8;
const PROTOCOL: i16 = 12;
const REMOTE_ADDRESS: i16 = 16;
const LOCAL_ADDRESS: i16 = 40;
const LOCAL_PORT: i16 = 60;
// Return values of the program.
const SK_DROP: i32 = 0;
const SK_PASS: i32 = 1;
// Marks a wide immediate as the descriptor of a map.
const MAP: u8 = 1;
// Stack offsets of the key's fields.
const KEY_ADDRESS: i16 = -8;
const KEY_PORT: i16 = -4;

/// Jump targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Label {
    /// The protocol is TCP or UDP.
    Known,
    /// A listener was found, and is in register 0.
    Found,
    /// Continue with the kernel's normal lookup.
    Pass,
    /// Refuse the connection.
    Refuse,
}

/// Instructions and their labels.
#[derive(Default)]
struct Code {
    steps: Vec<u64>,
    jumps: Vec<(usize, Label)>,
    labels: Vec<(Label, usize)>,
}

impl Code {
    fn step(&mut self, code: u8, to: u8, from: u8, offset: i16, value: i32) {
        let [low, high] = offset.to_ne_bytes();
        let [a, b, c, d] = value.to_ne_bytes();
        let registers = if cfg!(target_endian = "little") { from << 4 | to } else { to << 4 | from };
        self.steps.push(u64::from_ne_bytes([code, registers, low, high, a, b, c, d]));
    }

    /// Jumps to the label if the comparison with this value holds.
    fn jump(&mut self, comparison: u8, register: u8, value: i32, to: Label) {
        self.jumps.push((self.steps.len(), to));
        self.step(comparison, register, 0, 0, value);
    }

    fn label(&mut self, label: Label) {
        self.labels.push((label, self.steps.len()));
    }

    fn finish(mut self) -> Vec<u64> {
        for (at, to) in self.jumps {
            let target = self.labels.iter().find(|(label, _)| *label == to).map_or(at, |(_, target)| *target);
            // Relative to the next instruction; the program is short enough for an `i16`.
            let [low, high] = ((target - at - 1) as i16).to_ne_bytes();
            let mut bytes = self.steps[at].to_ne_bytes();
            (bytes[2], bytes[3]) = (low, high);
            self.steps[at] = u64::from_ne_bytes(bytes);
        }
        self.steps
    }
}

/// Builds the program. It looks up the destination of an IPv4 TCP connection or UDP datagram, and assigns the socket
/// found. Other traffic goes to the catch-all socket, unless it is for the pod itself.
fn program(listeners: RawFd, refused: RawFd, own: Ipv4Addr) -> Vec<u64> {
    let mut code = Code::default();
    let look_up = |code: &mut Code, map: RawFd| {
        code.step(SET_WIDE, 1, MAP, 0, map);
        code.step(0, 0, 0, 0, 0);
        code.step(COPY, 2, 10, 0, 0);
        code.step(ADD, 2, 0, 0, KEY_ADDRESS.into());
        code.step(CALL, 0, 0, 0, MAP_LOOKUP_ELEM);
    };
    code.step(COPY, 6, 1, 0, 0);
    code.step(READ, 2, 6, FAMILY, 0);
    code.jump(UNLESS_SAME, 2, AF_INET, Label::Pass);
    code.step(READ, 2, 6, PROTOCOL, 0);
    // Register 9 holds the port flag: `DATAGRAMS` for UDP, 0 for TCP.
    code.step(SET, 9, 0, 0, 0);
    code.jump(IF_SAME, 2, IPPROTO_TCP, Label::Known);
    code.step(SET, 9, 0, 0, DATAGRAMS);
    code.jump(UNLESS_SAME, 2, IPPROTO_UDP, Label::Pass);
    code.label(Label::Known);
    code.step(READ, 8, 6, LOCAL_ADDRESS, 0);
    code.step(WRITE, 10, 8, KEY_ADDRESS, 0);
    code.step(READ, 2, 6, LOCAL_PORT, 0);
    code.step(OR, 2, 9, 0, 0);
    code.step(WRITE, 10, 2, KEY_PORT, 0);
    look_up(&mut code, listeners);
    code.jump(UNLESS_SAME, 0, 0, Label::Found);
    look_up(&mut code, refused);
    code.jump(UNLESS_SAME, 0, 0, Label::Refuse);
    // Traffic whose source equals its destination is for a socket bound to that address; the sockets of a pod's
    // WebAssembly guests are on the host.
    code.step(READ, 2, 6, REMOTE_ADDRESS, 0);
    code.step(XOR, 2, 8, 0, 0);
    code.jump(IF_SAME, 2, 0, Label::Pass);
    // Any port of the address.
    code.step(WRITE, 10, 9, KEY_PORT, 0);
    look_up(&mut code, listeners);
    code.jump(UNLESS_SAME, 0, 0, Label::Found);
    // The pod itself: its address, and 127.0.0.0/16.
    code.jump(IF_SAME_32, 8, i32::from_ne_bytes(own.octets()), Label::Pass);
    code.step(AND_32, 8, 0, 0, i32::from_ne_bytes([0xff, 0xff, 0, 0]));
    code.jump(IF_SAME_32, 8, i32::from_ne_bytes([127, 0, 0, 0]), Label::Pass);
    code.step(SET, 2, 0, 0, 0);
    code.step(WRITE, 10, 2, KEY_ADDRESS, 0);
    look_up(&mut code, listeners);
    code.jump(IF_SAME, 0, 0, Label::Pass);
    code.label(Label::Found);
    code.step(COPY, 7, 0, 0, 0);
    code.step(COPY, 1, 6, 0, 0);
    code.step(COPY, 2, 7, 0, 0);
    code.step(SET, 3, 0, 0, 0);
    code.step(CALL, 0, 0, 0, SK_ASSIGN);
    code.step(COPY, 1, 7, 0, 0);
    code.step(CALL, 0, 0, 0, SK_RELEASE);
    code.label(Label::Pass);
    code.step(SET, 0, 0, 0, SK_PASS);
    code.step(EXIT, 0, 0, 0, 0);
    code.label(Label::Refuse);
    code.step(SET, 0, 0, 0, SK_DROP);
    code.step(EXIT, 0, 0, 0, 0);
    code.finish()
}

/// Runs a `bpf(2)` command that creates an object, and returns its descriptor.
///
/// # Safety
/// The conditions of [`call`] must hold, and on success `command` must return a new descriptor.
#[expect(unsafe_code, reason = "the kernel returns a raw descriptor")]
unsafe fn open<T>(command: i32, attributes: &T) -> io::Result<OwnedFd> {
    // SAFETY: the caller meets the conditions of `call`, and guarantees that nothing else owns the descriptor.
    unsafe { Ok(OwnedFd::from_raw_fd(call(command, attributes)?)) }
}

/// Runs a `bpf(2)` command.
///
/// # Safety
/// `T` must have the layout of a prefix of the `bpf_attr` member that `command` takes. Every pointer in it must be
/// valid for as many bytes as the kernel reads there. The command must not write to the attributes or through them.
#[expect(unsafe_code, reason = "the libraries that wrap this system call bring a loader and a compiler")]
unsafe fn call<T>(command: i32, attributes: &T) -> io::Result<i32> {
    // SAFETY: the reference is valid for `size_of::<T>()` bytes, and the caller vouches for what they contain.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>()) };
    // Descriptors fit in an `i32`.
    i32::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}
