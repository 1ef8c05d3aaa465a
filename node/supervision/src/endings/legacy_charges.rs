//! Deferred charges of the rules before version 7. There, the results of later messages could decide whether a budget
//! or a message was charged for a worker's crash.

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
    /// Applies the deferred charges on the agenda. Each updates a worker's history, and charges a budget if no message
    /// was to blame.
    pub fn apply_deferred_charges(&mut self) {
        for DeferredCharge { worker, pending, is_for_budget, text } in self.agenda.take_payers() {
            while let Some(member) = self.cluster.member(&worker)
                && let Some(index) = member.history.iter().position(|entry| entry.payer == pending)
            {
                let mut entry = member.history[index].as_ref().clone();
                let charges = if is_for_budget && member.restart != Restart::Temporary { entry.count } else { 0 };
                entry.payer =
                    if is_for_budget { format!("nobody: it was not to run again, and {text}") } else { text.clone() };
                let mut escalation = None;
                for _ in 0..charges {
                    let Some(charge) = self.pay_late(&worker, &entry.cause) else { break };
                    (entry.charged, entry.payer) = (true, format!("{}, because {text}", charge.payer));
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

    /// Charges a budget for an earlier crash, and adds a second history entry for it. Only rules before version 4 do
    /// this.
    pub(super) fn charge_late(&mut self, path: &Path, cause: &Arc<CauseChain>) {
        let Some(LateCharge { cause, payer, escalation }) = self.pay_late(path, cause) else { return };
        let rest = escalation.as_ref().map(|(parent, _)| format!("; escalated to {parent}")).unwrap_or_default();
        self.note(path, &cause, true, payer, format!("none of the messages that it worked on did it{rest}"));
        if let Some((parent, escalation)) = escalation {
            self.escalate(&parent, escalation);
        }
    }

    /// Charges a budget for an earlier crash, unless the worker is gone or its supervisor is not up.
    fn pay_late(&mut self, path: &Path, cause: &Arc<CauseChain>) -> Option<LateCharge> {
        let is_there = self.cluster.process(path).is_some() && !self.cluster.member(path)?.removed;
        let parent = path.parent().filter(|parent| is_there && self.supervisor(parent).is_up())?;
        let (now, member) = (self.now(), self.member(path));
        if let Some(own) = cause.levels.iter().rfind(|level| level.path == *path) {
            *member.restarts.entry(own.class).or_default() += 1;
        }
        member.rate.count(now);
        let isolated = self.cluster.is_isolated(path).then(|| self.process(path).window.clone());
        let (paid, cause) = match self.charge_own(path, cause) {
            // The worker has restarted by now, so it does not fail at once. Its budget stays spent, so it fails if it
            // crashes again soon.
            OwnCharge::Passed(..) if let Some(full) = isolated => {
                self.process(path).window = full;
                (Ok("its own budget, which is spent".into()), cause.clone())
            }
            OwnCharge::Paid(payer) => (Ok(payer), cause.clone()),
            OwnCharge::Passed(cause, _) => (self.charge(&parent, path, cause.clone()), cause),
        };
        let (payer, escalation) = match paid {
            Ok(payer) => (payer, None),
            Err(escalation) => (format!("budget of {parent}, which is spent"), Some((parent, escalation))),
        };
        Some(LateCharge { cause, payer, escalation })
    }
}
