//! Works off the agenda of a command. `state/agenda.rs` lists the kinds of work.

use crate::state::agenda::FollowUp;
use crate::state::transition::Transition;
use crate::tree::dependencies::advance_dependency_waits;
use crate::tree::rollouts::advance_rollouts;

impl Transition<'_> {
    /// Does all work that follows from the changes so far. Released logs depend on this order, and each step has a reason:
    ///
    /// 1. Children are added and started first, so that placement sees all that wait.
    /// 2. Placement comes before the reviews, because a group starts its members only once it has slots for all.
    /// 3. One member is reviewed at a time. Its group may start or stop a child, which is placed before the next review.
    /// 4. Turns wait until all groups have taken their steps, because they count the workers that are down.
    /// 5. Rolling updates come after turns, so that a drain or a restart gets a free turn first. Dependency waits go with them.
    /// 6. Waits are announced last, so that a child that is placed after all causes no event.
    /// 7. Messages are delivered when the workers no longer change. Delivery starts and stops no child, so it needs no loop.
    pub(crate) fn work_off_agenda(&mut self) {
        self.agenda.begin_working_off();
        self.begin_step();
        loop {
            self.follow_nodes();
            self.start_postponed();
            self.place_waiting();
            if let Some(path) = self.agenda.next_review() {
                self.restart_next_unhealthy(&path);
                self.advance_groups(&path);
                self.agenda.add(FollowUp::OfferTurn(path));
            } else if let Some(changed) = self.agenda.take_turns() {
                self.advance_turns(&changed);
            } else if let Some(changed) = self.agenda.take_waits() {
                advance_rollouts(self, &changed);
                advance_dependency_waits(self, &changed);
            } else {
                break;
            }
        }
        self.announce_waiting();
        self.begin_step();
        self.mail().deliver_changed();
        self.apply_deferred_charges(); // Only older rules have any, and these charge no budget.
        self.update_index();
        if cfg!(probes) {
            assert!(self.is_cache_true(), "a colocated child has changed, and the cache was not told");
        }
    }

    /// Places the children that have begun to wait. If slots were freed, it offers them to all that wait to start or to move.
    fn place_waiting(&mut self) {
        if !self.agenda.has_placement_work() && self.cluster.placement.apart().is_empty() {
            return; // This is the case after nearly every message.
        }
        loop {
            self.failed_requests.clear();
            self.place_newcomers();
            self.gather_colocated();
            // The offer may free slots again: a group that lacks one reservation gives up the others.
            if !self.agenda.take_offer_of_slots() {
                return;
            }
            self.failed_requests.clear();
            if self.offer_free_slots() {
                self.drain_into_free_slots();
                self.take_due_turns();
            }
        }
    }
}
