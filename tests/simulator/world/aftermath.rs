//! Checks at the end of a simulation that the workload finishes and that all problems end.

use super::World;
use super::recovery::RECOVERY_MS;
use crate::chances;
use crate::parts::Part;
use crate::surroundings::{now, shared, trace, violate, with_lease};
use crate::workload::problems::Lifetime;

/// The run looks at the cluster this often.
const LOOK_EVERY_MS: u64 = 50;

impl World {
    pub(super) fn finish_workload(&mut self) {
        let broken = Vec::from_iter((0..self.machines.len()).filter(|index| self.is_broken(*index)));
        let began = now();
        let mut allowed = began;
        while shared().violation.is_none() {
            let (_, cluster) = self.safety.newest().expect("a state");
            let Some((missing, waits_until)) =
                self.workload
                    .unfinished(cluster, &self.machines, &broken, &mut self.clients)
            else {
                return;
            };
            allowed = allowed.max(waits_until);
            if self.waits_for_handover(began) {
                allowed = allowed.max(now());
            }
            if now() >= allowed + with_lease(RECOVERY_MS) {
                violate("the cluster recovers", missing);
            }
            (0..LOOK_EVERY_MS).for_each(|_| self.step(false));
        }
    }

    /// Waits until a healed cluster lists nothing that is over. Only the part `calm` waits for problems that linger.
    pub(super) fn wait_for_end_of_problems(&mut self) {
        let healed = now();
        while shared().violation.is_none()
            && let Some(problems) = &self.workload.problems
        {
            let (_, cluster) = self.safety.newest().expect("a state");
            let (asked, listed) = &problems.listed;
            if now() > healed.max(*asked) + with_lease(RECOVERY_MS) {
                violate("problems end", "no leader confirms the list".into());
            }
            let mut is_done = *asked >= healed;
            for problem in listed {
                let lifetime = Lifetime::of(problem, cluster, &self.machines, healed);
                let Some(limit) = lifetime.limit_ms() else { continue };
                is_done &= lifetime != Lifetime::Over && !self.setup.has(Part::Calm);
                if *asked > healed + limit {
                    let details = format!(
                        "{} is listed {limit} ms after the healing: {}",
                        problem.kind,
                        problem.summary()
                    );
                    violate("problems end", details);
                }
            }
            if is_done {
                chances::note("problems end");
                return trace("the list has nothing that is over");
            }
            (0..LOOK_EVERY_MS).for_each(|_| self.step(false));
        }
    }
}
