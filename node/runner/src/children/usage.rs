//! Measures the memory and CPU usage of a run on request, from its cgroup or else from `/proc`.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use pando_node_guard::cgroups::RunCgroup;
use pando_node_guard::procfs::{self, Stat};
use pando_protocol::live::ResourceUsage;
use pando_protocol::spec::ResourceLimits;
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::Pid;
use tokio::time::Instant;

/// A measurement of a run's resource usage is reused for this long. The kernel counts CPU time in steps of 10 ms, so a
/// CPU percentage over a shorter interval would be inexact.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// The measurements of one run.
#[derive(Debug)]
pub struct UsageMeter {
    cgroup: Option<RunCgroup>,
    reaper: Pid,
    limits: ResourceLimits,
    /// The time and the result of the last measurement. Before the first one, it holds the run's start time and `None`.
    last: Mutex<(Instant, Option<ResourceUsage>)>,
}

impl UsageMeter {
    /// The meter of a run that has just started.
    pub fn new(cgroup: Option<RunCgroup>, reaper: Pid, limits: ResourceLimits) -> Self {
        Self {
            cgroup,
            reaper,
            limits,
            last: Mutex::new((Instant::now(), None)),
        }
    }

    /// The current usage, or `None` if the run is gone. This reads files of the kernel.
    pub fn read(&self, processes: &ProcessTable) -> Option<ResourceUsage> {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let passed = last.0.elapsed();
        let before = last.1;
        if before.is_some() && passed < FRESH_FOR {
            return before;
        }
        let of_cgroup = self.cgroup.as_ref().and_then(RunCgroup::usage);
        let (memory_bytes, cpu) = of_cgroup.or_else(|| processes.sum_below(self.reaper))?;
        // The CPU time of a process can vanish from `/proc` when it exits, but the reported counter must never fall.
        let earlier = before.map_or(0, |before| before.cpu_ms);
        let cpu_ms = u64::try_from(cpu.as_millis()).ok()?.max(earlier);
        let cpu_percent = (u128::from(cpu_ms - earlier) * 100 / passed.max(FRESH_FOR).as_millis())
            .try_into()
            .ok()?;
        *last = (
            Instant::now(),
            Some(ResourceUsage {
                memory_bytes,
                cpu_ms,
                cpu_percent,
                limits: self.limits,
            }),
        );
        last.1
    }
}

/// All processes of the machine, grouped by the PID of their parent. `/proc` is read once, at the first use.
#[derive(Default)]
pub struct ProcessTable(OnceCell<HashMap<Option<Pid>, Vec<Stat>>>);

impl ProcessTable {
    fn sum_below(&self, reaper: Pid) -> Option<(u64, Duration)> {
        let children = self.0.get_or_init(|| {
            let mut children = HashMap::<_, Vec<_>>::new();
            for process in procfs::living().unwrap_or_default() {
                children.entry(process.parent).or_default().push(process);
            }
            children
        });
        // Add up the usage of all processes below the reaper. Start with the reaper's own CPU time, because that
        // includes the time of the ended processes that it has reaped.
        let mut pages = 0;
        let mut ticks = Stat::of(reaper).ok()??.cpu_ticks;
        let mut parents = vec![reaper];
        while let Some(parent) = parents.pop() {
            for process in children
                .get(&Some(parent))
                .into_iter()
                .flatten()
                .filter(|process| process.pid != reaper)
            {
                pages += process.pages;
                ticks += process.cpu_ticks;
                parents.push(process.pid);
            }
        }
        Some((
            pages * page_size() as u64,
            Duration::from_millis(ticks * 1_000 / clock_ticks_per_second()),
        ))
    }
}
