//! How much memory this process may use, and the sizing of buffers to fit that limit.
//!
//! Owns the reading of the limits: the machine's memory, control groups of both versions, and resource limits. Next:
//! `driver::memory` tells the leader, and `engine::limits::usage` has the resulting limits on the replicated state.

pub mod pool;

use crate::NodeConfig;
use engine::limits::FRAME_BYTES_MAX;
use engine::limits::memory_budget::MemoryBudget;
use std::path::Path;

/// Access to the operating system's memory limits and usage.
pub trait MemoryPort {
    /// The text of a file under `/proc` or `/sys`.
    fn read(&self, path: &Path) -> Option<String>;

    /// The soft limits of the data segment and of the address space, in bytes.
    fn resource_limits(&self) -> [Option<u64>; 2];

    /// The host's physical memory, for systems without `/proc`.
    fn physical_bytes(&self) -> Option<u64> {
        None
    }
}

/// The real operating system.
#[cfg(not(feature = "sim"))]
#[derive(Clone, Copy, Debug)]
pub struct SystemMemory;

#[cfg(not(feature = "sim"))]
impl MemoryPort for SystemMemory {
    fn read(&self, path: &Path) -> Option<String> {
        crate::platform::read_kernel_file(path).ok()
    }

    fn physical_bytes(&self) -> Option<u64> {
        crate::platform::physical_memory_bytes()
    }

    fn resource_limits(&self) -> [Option<u64>; 2] {
        use rustix::process::{Resource, getrlimit};
        [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current)
    }
}

/// The bytes that this process may use, and the name of the limit that applies. `None` if the system does not say.
pub fn effective_memory_limit(port: &impl MemoryPort) -> Option<(u64, &'static str)> {
    let [data, address_space] = port.resource_limits();
    let total = read_proc_field_bytes(port, "/proc/meminfo", "MemTotal:");
    let all = [
        (total.or_else(|| port.physical_bytes()), "the machine"),
        (cgroup_memory_limit(port), "its control group"),
        (data, "RLIMIT_DATA"),
        // The allocator reserves 64 MiB of address space for each thread, and the program itself needs some too.
        (address_space.map(|bytes| bytes / 2), "half of RLIMIT_AS"),
    ];
    all.into_iter().filter_map(|(bytes, source)| Some((bytes?, source))).min()
}

/// The resident memory of this process, in bytes.
pub fn resident_memory_bytes(port: &impl MemoryPort) -> Option<u64> {
    read_proc_field_bytes(port, "/proc/self/status", "VmRSS:")
}

/// `None` in a simulation, and where the system does not say.
pub(crate) fn own_resident_bytes() -> Option<u64> {
    #[cfg(feature = "sim")]
    return None;
    #[cfg(not(feature = "sim"))]
    resident_memory_bytes(&SystemMemory)
}

/// The bytes in a line like `MemTotal:  24680448 kB`.
fn read_proc_field_bytes(port: &impl MemoryPort, path: &str, name: &str) -> Option<u64> {
    let text = port.read(Path::new(path))?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest limit of the process's control groups and their ancestors; see cgroups(7). In a container the mount may
/// be rooted at the container's own group; the search through the ancestors then finds its limit at the root.
fn cgroup_memory_limit(port: &impl MemoryPort) -> Option<u64> {
    let groups = port.read(Path::new("/proc/self/cgroup"))?;
    let of_group = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, files): (_, &[_]) = match controllers {
            // Above `memory.high` the kernel throttles the process until it is of no use.
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            _ if controllers.split(',').any(|it| it == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => return None,
        };
        let read = |group| {
            files
                .iter()
                .filter_map(|file| {
                    port.read(&Path::new(mount).join(group).join(file))?.trim().parse().ok()
                })
                .min()
        };
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(of_group).min()
}

/// Shrinks a node's caches and buffers to fit `memory_bytes`. With 2 GiB or more they keep their default sizes.
pub fn shrink_buffers_to_fit(config: &mut NodeConfig, memory_bytes: u64) {
    let budget = MemoryBudget::of(Some(memory_bytes));
    let part = budget.buffer_bytes();
    let limits = &mut config.limits;
    let buffers = [
        (&mut limits.uncommitted_bytes_max, part),
        (&mut limits.waiting_bytes_max, part),
        (&mut limits.inflight_bytes_max, part),
        (&mut limits.log_cache_bytes_max, part),
        (&mut limits.waiting_requests_max, budget.waiting_requests()),
        (&mut config.client_connections_max, budget.connections()),
        // The send queue has to hold what is in flight to a follower, and any one frame.
        (&mut config.connection_outbound_bytes_max, part + FRAME_BYTES_MAX),
    ];
    for (buffer, bytes_max) in buffers {
        *buffer = bytes_max.min(*buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::ids::{ClusterId, GroupId, NodeId};
    use engine::storage::Identity;

    const MIB: u64 = 1 << 20;
    const MACHINE: (&str, &str) = ("/proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB\n");

    struct Fake(&'static [(&'static str, &'static str)], [Option<u64>; 2]);

    impl MemoryPort for Fake {
        fn read(&self, path: &Path) -> Option<String> {
            self.0.iter().find(|(known, _)| Path::new(known) == path).map(|it| it.1.to_owned())
        }

        fn resource_limits(&self) -> [Option<u64>; 2] {
            self.1
        }
    }

    #[test]
    #[cfg(not(feature = "sim"))]
    fn every_platform_has_a_limit() {
        assert!(effective_memory_limit(&SystemMemory).is_some());
    }

    #[test]
    fn the_lowest_limit_counts() {
        assert_eq!(effective_memory_limit(&Fake(&[], [None; 2])), None);
        assert_eq!(
            effective_memory_limit(&Fake(&[MACHINE], [None; 2])),
            Some((8_192 * MIB, "the machine"))
        );
        let limited = |data, all| {
            effective_memory_limit(&Fake(&[MACHINE], [Some(data * MIB), Some(all * MIB)]))
        };
        assert_eq!(limited(400, 1_000), Some((400 * MIB, "RLIMIT_DATA")));
        assert_eq!(limited(400, 600), Some((300 * MIB, "half of RLIMIT_AS")));
    }

    #[test]
    fn control_groups_of_both_versions_count_with_their_ancestors() {
        let second = &[
            MACHINE,
            ("/proc/self/cgroup", "0::/system.slice/posthasted.service\n"),
            ("/sys/fs/cgroup/system.slice/posthasted.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "419430400\n"),
        ];
        let first_in_a_container = &[
            MACHINE,
            ("/proc/self/cgroup", "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "419430400\n"),
        ];
        let throttled = &[
            MACHINE,
            ("/proc/self/cgroup", "0::/\n"),
            ("/sys/fs/cgroup/memory.max", "838860800\n"),
            ("/sys/fs/cgroup/memory.high", "419430400\n"),
        ];
        for files in [&second[..], throttled, first_in_a_container] {
            assert_eq!(
                effective_memory_limit(&Fake(files, [None; 2])),
                Some((400 * MIB, "its control group"))
            );
        }
    }

    #[test]
    fn buffers_shrink_with_the_memory_and_never_grow() {
        let members = vec![(NodeId(1), "10.0.0.1:7100".to_owned())];
        let identity = Identity::founder(ClusterId([1; 16]), GroupId(0), NodeId(1), members);
        let fitted = |bytes| {
            let mut config = NodeConfig::new(identity.clone());
            shrink_buffers_to_fit(&mut config, bytes);
            config
        };
        assert_eq!(fitted(2_048 * MIB), NodeConfig::new(identity.clone()));
        let small = fitted(400 * MIB).limits;
        let sum = small.log_cache_bytes_max + small.uncommitted_bytes_max + small.waiting_bytes_max;
        assert!(sum < 64 << 20, "{sum}");
    }
}
