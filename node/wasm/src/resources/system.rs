//! Derives the instance and open file limits from those of the operating system.
//!
//! Each instance takes memory maps and address space. The engines' pools are sized to fit, so that reaching the limit refuses a request
//! instead of failing an `mmap` elsewhere in the process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::engine::ENGINES;

/// The measured memory maps of one live instance: linear memory, tables and fiber stack, each with guards. It is 6, or
/// 8 in the engine with two stacks for each instance.
const MAPS_PER_INSTANCE: u64 = 7;
/// Address space of one slot: 4 GiB of linear memory with its guards, tables, and the fiber stack.
const ADDRESS_SPACE_PER_INSTANCE: u64 = (4 << 30) + (128 << 20);
/// Linux's default, used if the kernel's limit cannot be read.
const DEFAULT_MAX_MAPS: u64 = 65_530;
/// The maps divided by this are reserved for everything else: compiled code, threads, the allocator.
const MAPS_RESERVED_FRACTION: u64 = 6;

/// The host's relevant limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostLimits {
    /// `vm.max_map_count`.
    pub(crate) max_maps: u64,
    /// `RLIMIT_AS` in bytes, if there is one.
    pub(crate) address_space_bytes: Option<u64>,
}

impl HostLimits {
    /// Reads them from the kernel.
    pub(crate) fn read() -> Self {
        let max_maps = std::fs::read_to_string("/proc/sys/vm/max_map_count")
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(DEFAULT_MAX_MAPS);
        let address_space_bytes = getrlimit(Resource::As).current;
        Self { max_maps, address_space_bytes }
    }

    /// The number of concurrent instances that the host allows, up to `wanted`. May be 0.
    pub(crate) fn live_instances(self, wanted: u32) -> u32 {
        let usable_maps = self.max_maps - self.max_maps / MAPS_RESERVED_FRACTION;
        let by_maps = usable_maps / MAPS_PER_INSTANCE;
        // Half of a limited address space is for the rest of the process.
        let by_space = self.address_space_bytes.map_or(u64::MAX, |b| b / 2 / ADDRESS_SPACE_PER_INSTANCE);
        // All instances may be in one engine now and in the other later, and a slot retains its maps.
        u32::try_from(by_maps.min(by_space) / ENGINES).unwrap_or(u32::MAX).min(wanted)
    }
}

/// How many of `wanted` instances fit into the free address space. No limit reports its size: kernels for small ARM and
/// RISC-V machines give a process 39 address bits, which is 512 GiB.
pub(crate) fn within_address_space(wanted: u32) -> u32 {
    let mut instances = wanted;
    // A quarter on top of the pools stays free for the rest of the process.
    while instances > 0 && !can_reserve(u64::from(instances) * ENGINES * ADDRESS_SPACE_PER_INSTANCE / 4 * 5) {
        instances -= instances.div_ceil(8);
    }
    instances
}

#[allow(unsafe_code, reason = "only mmap can tell how much address space is free")]
fn can_reserve(bytes: u64) -> bool {
    let Ok(bytes) = usize::try_from(bytes) else { return false };
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
    // SAFETY: the kernel picks an unused range, which is never accessed and is unmapped at once.
    unsafe {
        let range = libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_NONE, flags, -1, 0);
        range != libc::MAP_FAILED && libc::munmap(range, bytes) == 0
    }
}

/// Raises the open file limit to its maximum and returns it. Shells and systemd default to 1,024.
pub(crate) fn raise_open_files() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    // On failure the limit stays unchanged.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_instances_follow_the_scarcest_limit() {
        let cases = [
            (65_530, None, 2_000, 2_000),
            (65_530, None, 1_000_000, 3_900),
            (262_144, None, 1_000_000, 15_603),
            (65_530, Some(64 << 30), 2_000, 3),
            (65_530, Some(1 << 30), 2_000, 0),
        ];
        for (max_maps, address_space_bytes, wanted, expected) in cases {
            let limits = HostLimits { max_maps, address_space_bytes };
            assert_eq!(limits.live_instances(wanted), expected, "{limits:?}");
        }
    }

    #[test]
    fn this_host_allows_instances() {
        assert!(HostLimits::read().live_instances(16) > 0);
    }
}
