//! Reads the memory limits of this process from the kernel.
#![expect(clippy::disallowed_methods, reason = "the kernel's own files are on no disk")]

use std::fmt;
use std::fs::{self, read_to_string};
use std::path::Path;

use pando_node_guard::procfs::Membership;
use rustix::process::{Resource, getrlimit};

/// The tightest limit, and how much of it is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryReading {
    /// The bytes that the limit leaves to this process, after subtracting what other processes use under the same
    /// limit.
    pub usable: u64,
    /// Bytes that this process uses, without its program.
    pub used: u64,
    /// The source of the limit, such as a flag or a cgroup.
    pub source: &'static str,
}

impl fmt::Display for MemoryReading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} MiB, set by {}", self.usable >> 20, self.source)
    }
}

/// Reads all limits and returns the tightest. A limit that cannot be read is ignored.
pub fn read(flag: Option<u64>) -> MemoryReading {
    if crate::simulated::simulator().is_some() {
        return MemoryReading {
            usable: flag.unwrap_or(UNLIMITED),
            used: 0,
            source: "the simulator",
        };
    }
    let text = |file: &str| String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned();
    let status = text("/proc/self/status");
    let own = |key: &str| number(&status, key).unwrap_or_default();
    let used = own("RssAnon:") << 10;
    let stacks = own("Threads:") * STACK;
    let program = own("VmSize:").saturating_sub(own("VmData:")) << 10;
    // The allocator takes address space in large steps, and leaves gaps in it.
    let ulimit = |resource, taken| {
        getrlimit(resource)
            .current
            .map(|limit| limit.saturating_sub(taken) / 4 * 3)
    };
    let limits = [
        (flag, "--memory-limit"),
        (
            of_cgroups(
                &Membership::own().unwrap_or_default(),
                Path::new("/sys/fs/cgroup"),
                used,
            ),
            "its cgroup",
        ),
        (ulimit(Resource::As, program + stacks), "ulimit -v"),
        (ulimit(Resource::Data, stacks), "ulimit -d"),
        (
            number(&text("/proc/meminfo"), "MemAvailable:").map(|free| (free << 10) + used),
            "the free memory of its machine",
        ),
    ];
    let tightest = limits
        .into_iter()
        .filter_map(|(limit, source)| Some((limit?, source)))
        .min();
    let (usable, source) = tightest.unwrap_or((UNLIMITED, "nothing"));
    MemoryReading { usable, used, source }
}

/// The bytes that this process may use under its cgroup and that cgroup's parents. In a container, only the top folder
/// may exist.
fn of_cgroups(memberships: &[Membership], root: &Path, own: u64) -> Option<u64> {
    let of_hierarchy = |Membership { controllers, path }: &Membership| {
        let (top, files) = match controllers.as_str() {
            "" => (root.to_owned(), &VERSION_2),
            _ if controllers.split(',').any(|name| name == "memory") => (root.join(controllers), &VERSION_1),
            _ => return None,
        };
        path.ancestors()
            .filter_map(|group| files.left_to(own, &top.join(group)))
            .min()
    };
    memberships.iter().filter_map(of_hierarchy).min()
}

struct CgroupFiles {
    limits: &'static [&'static str],
    /// The lines of `memory.stat` for memory that the kernel cannot take back.
    taken: [&'static str; 2],
}

impl CgroupFiles {
    fn left_to(&self, own: u64, folder: &Path) -> Option<u64> {
        let limits = self
            .limits
            .iter()
            .filter_map(|file| read_to_string(folder.join(file)).ok()?.trim().parse::<u64>().ok());
        let limit = limits.min().filter(|limit| *limit < UNLIMITED)?;
        let stat = read_to_string(folder.join("memory.stat")).unwrap_or_default();
        let taken: u64 = self.taken.iter().filter_map(|key| number(&stat, key)).sum();
        Some(limit.saturating_sub(taken.saturating_sub(own)))
    }
}

/// The number after `key` in lines such as `VmSize:  1234 kB`.
fn number(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        if words.next()? != key {
            return None;
        }
        words.next()?.parse().ok()
    })
}

const VERSION_1: CgroupFiles = CgroupFiles {
    limits: &["memory.limit_in_bytes"],
    taken: ["total_rss", "total_shmem"],
};
/// Above `memory.high` the kernel slows a process down so much that it would lose its lease.
const VERSION_2: CgroupFiles = CgroupFiles {
    limits: &["memory.max", "memory.high"],
    taken: ["anon", "shmem"],
};
/// The address space of a thread's stack.
const STACK: u64 = 2 << 20;
const UNLIMITED: u64 = 1 << 56;

#[cfg(test)]
mod tests {
    use super::*;

    fn left(memberships: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        of_cgroups(&Membership::parse_all(memberships.as_bytes()), root.path(), 100)
    }

    #[test]
    fn the_memory_limit_is_that_of_the_tightest_cgroup_minus_the_use_of_other_processes() {
        let files = [
            ("slice/pando/memory.max", "max\n"),
            ("slice/pando/memory.high", "900\n"),
            ("slice/memory.max", "1000\n"),
            ("slice/memory.stat", "anon_thp 7\nanon 400\nfile 500\nshmem 50\n"),
        ];
        assert_eq!(left("0::/slice/pando\n", &files), Some(650));
        assert_eq!(left("0::/slice/pando\n", &files[..2]), Some(900));
        assert_eq!(left("0::/slice/pando\n", &files[..1]), None);
    }

    #[test]
    fn a_container_with_cgroup_v1_finds_its_limit_in_the_top_folder() {
        let memberships = "5:cpu:/docker/1\n4:memory:/docker/1\n0::/\n";
        assert_eq!(
            left(memberships, &[("memory/memory.limit_in_bytes", "1000\n")]),
            Some(1000)
        );
        assert_eq!(
            left(
                memberships,
                &[("memory/memory.limit_in_bytes", "9223372036854771712\n")]
            ),
            None
        );
    }
}
