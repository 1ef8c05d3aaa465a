//! Measures the memory and CPU of the whole machine.

use pando_node_telemetry::trends::Metric;

/// Remembers the busy and the total CPU time of the last reading.
#[derive(Default)]
pub struct MachineMeter(Option<(u64, u64)>);

impl MachineMeter {
    /// The used memory, and the CPU since the last reading.
    #[expect(clippy::disallowed_methods, reason = "/proc is not on a disk")]
    pub fn read(&mut self) -> Vec<(Metric, u64)> {
        let read = |file| std::fs::read_to_string(file).unwrap_or_default();
        let now = cpu_times(&read("/proc/stat"));
        let cpu = now.zip(std::mem::replace(&mut self.0, now)).and_then(|(now, before)| {
            (now.0.saturating_sub(before.0) * 1000).checked_div(now.1.saturating_sub(before.1))
        });
        let memory = used_memory(&read("/proc/meminfo")).map(|used| (Metric::MachineMemory, used));
        memory
            .into_iter()
            .chain(cpu.map(|cpu| (Metric::MachineCpu, cpu)))
            .collect()
    }
}

/// The busy and the total time. Columns 4 and 5 count idling and waiting for disks, and those after 8 repeat others.
fn cpu_times(stat: &str) -> Option<(u64, u64)> {
    let columns = stat.lines().next()?.split_whitespace().skip(1).take(8);
    let times: Vec<u64> = columns.map(str::parse).collect::<Result<_, _>>().ok()?;
    let total: u64 = times.iter().sum();
    Some((total - times.get(3)? - times.get(4)?, total))
}

/// The KiB that programs cannot get without swapping.
fn used_memory(meminfo: &str) -> Option<u64> {
    let value = |name| {
        meminfo
            .lines()
            .find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok())
    };
    value("MemTotal:")?.checked_sub(value("MemAvailable:")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_cache_does_not_count_as_used_memory_and_iowait_does_not_count_as_used_cpu() {
        assert_eq!(
            cpu_times("cpu  10 1 4 70 15 0 0 0 9 0\ncpu0 1 1 1 1 1"),
            Some((15, 100))
        );
        assert_eq!(
            used_memory("MemTotal:  900 kB\nMemFree: 100 kB\nMemAvailable:   600 kB\n"),
            Some(300)
        );
        assert_eq!((cpu_times(""), used_memory("")), (None, None));
    }
}
