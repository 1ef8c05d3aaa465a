//! Charges restart budgets for earlier crashes of workers.
//! Only versions of the state machine before 7 do this. They could wait for the results of later messages before they
//! blamed a crash on the worker or on a message.

use std::sync::Arc;

use pando_protocol::cause::CauseChain;
use pando_protocol::ids::Path;
use pando_protocol::spec::Restart;

use crate::endings::exits::OwnCharge;
use crate::state::agenda::DeferredCharge;
use crate::state::transition::Transition;
use crate::tree::escalation::Escalation;

struct LateCharge {
    cause: Arc<CauseChain>,
    payer: String,
    /// The supervisor whose budget the charge has spent.
    escalation: Option<(Path, Escalation)>,
}

impl Transition<'_> {
    /// Applies the decisions that this command has made about who is to blame for earlier crashes of workers. Each
    /// decision updates the worker's history, and charges a restart budget if no message was at fault.
    pub fn apply_deferred_charges(&mut self) {
        for DeferredCharge {
            worker,
            pending,
            is_for_budget,
            text,
        } in self.agenda.take_payers()
        {
            while let Some(member) = self.cluster.member(&worker)
                && let Some(index) = member.history.iter().position(|entry| entry.payer == pending)
            {
                let mut entry = member.history[index].as_ref().clone();
                let charges = if is_for_budget && member.restart != Restart::Temporary {
                    entry.count
                } else {
                    0
                };
                entry.payer = if is_for_budget {
                    format!("nobody: it was not to run again, and {text}")
                } else {
                    text.clone()
                };
                let mut escalation = None;
                for _ in 0..charges {
                    let Some(charge) = self.pay_late(&worker, &entry.cause) else {
                        break;
                    };
                    entry.charged = true;
                    entry.payer = format!("{}, because {text}", charge.payer);
                    escalation = charge.escalation;
                    if escalation.is_some() {
                        break;
                    }
                }
                self.member(&worker).history[index] = Arc::new(entry);
                if let Some((parent, escalation)) = escalation {
                    self.escalate(&parent, escalation);
                }
            }
        }
    }

    /// Charges a restart budget for an earlier crash of a worker, and adds a second history entry for that crash. Only
    /// versions of the state machine before 4 do this.
    pub(super) fn charge_late(&mut self, path: &Path, cause: &Arc<CauseChain>) {
        let Some(LateCharge {
            cause,
            payer,
            escalation,
        }) = self.pay_late(path, cause)
        else {
            return;
        };
        let rest = escalation
            .as_ref()
            .map(|(parent, _)| format!("; escalated to {parent}"))
            .unwrap_or_default();
        self.note(
            path,
            &cause,
            true,
            payer,
            format!("none of the messages that it worked on did it{rest}"),
        );
        if let Some((parent, escalation)) = escalation {
            self.escalate(&parent, escalation);
        }
    }

    /// Charges a budget for an earlier crash, unless the worker is gone or its supervisor is not up.
    fn pay_late(&mut self, path: &Path, cause: &Arc<CauseChain>) -> Option<LateCharge> {
        let is_there = self.cluster.process(path).is_some() && !self.cluster.member(path)?.removed;
        let parent = path
            .parent()
            .filter(|parent| is_there && self.supervisor(parent).is_up())?;
        let now = self.now();
        let member = self.member(path);
        if let Some(own) = cause.levels.iter().rfind(|level| level.path == *path) {
            *member.restarts.entry(own.class).or_default() += 1;
        }
        member.rate.count(now);
        let isolated = self
            .cluster
            .is_isolated(path)
            .then(|| self.process(path).window.clone());
        let (paid, cause) = match self.charge_own(path, cause) {
            // The charge for this earlier crash exhausts the worker's own budget. The worker is configured to fail
            // alone then, without escalating. But it has restarted since the crash, so let it run. Leave its budget
            // used up, so that it fails if it crashes again soon.
            OwnCharge::Passed(..) if let Some(full) = isolated => {
                self.process(path).window = full;
                (Ok("its own budget, which is spent".into()), cause.clone())
            }
            OwnCharge::Paid(payer) => (Ok(payer), cause.clone()),
            OwnCharge::Passed(cause, _) => (self.charge(&parent, path, cause.clone()), cause),
        };
        let (payer, escalation) = match paid {
            Ok(payer) => (payer, None),
            Err(escalation) => (
                format!("budget of {parent}, which is spent"),
                Some((parent, escalation)),
            ),
        };
        Some(LateCharge {
            cause,
            payer,
            escalation,
        })
    }
}
