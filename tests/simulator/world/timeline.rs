//! Decides when each fault of a schedule begins.

use crate::schedule::{Fault, Target};
use crate::triggers;

pub(super) struct Timeline {
    waiting: Vec<Fault>,
    /// The time of the last change. It grows if an event comes late. A fault whose event has not come by then is dropped.
    pub end: u64,
}

impl Timeline {
    pub fn new(faults: &[Fault], seconds: u64) -> Self {
        // The start of the cluster triggers nothing.
        triggers::take();
        Self {
            waiting: faults.to_vec(),
            end: faults.iter().map(Fault::last_change).fold(seconds * 1_000, u64::max),
        }
    }

    /// The faults that begin now. Call it once for each millisecond.
    pub fn take_due(&mut self, time: u64, machines: usize) -> Vec<Fault> {
        // The simulator itself writes files after a power loss, while no machine runs.
        for (happened, machine) in triggers::take().into_iter().filter(|(_, machine)| *machine < machines) {
            for fault in self.waiting.iter_mut().filter(|fault| fault.at <= time) {
                if let Some((_, delay)) = fault.after.take_if(|(trigger, _)| *trigger == happened) {
                    fault.at = time + delay;
                    if fault.target == Target::There {
                        fault.target = Target::Machine(machine);
                    }
                    self.end = self.end.max(fault.last_change());
                }
            }
        }
        self.waiting
            .extract_if(.., |fault| fault.after.is_none() && fault.at == time)
            .collect()
    }
}
