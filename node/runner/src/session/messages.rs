//! Sends beats and observations to the voters, and handles their messages.

use std::time::Duration;

use pando_node_guard::{BootTime, FENCE_MARGIN};
use pando_protocol::ids::NodeName;
use pando_protocol::session::{LeaderWord, Observation, RunnerWord};

use super::{HeldSession, Runner, SessionState};
use crate::error::RunnerError;
use crate::lease::SentBeat;
use crate::messages::{ChildOrder, Processes};
use crate::voters::{VoterEvent, Voters};

impl<P: Processes> Runner<P> {
    /// Runs once in each beat period. It requests a session, or sends a beat and repeats the overdue observations.
    pub(super) fn beat(&mut self) {
        let now = self.processes.now();
        // Each renewal is sent together with a ping, so that the guard wakes up only once. Without a renewal, this beat
        // must send the ping. If beats are rare, it always sends one, because a later ping would detect a hung guard
        // only after the end of the lease.
        let may_skip_ping = self.times.beat <= self.times.lease / 8;
        if !(std::mem::take(&mut self.was_renewed) && may_skip_ping) {
            self.processes.order(ChildOrder::PingGuard(self.guard.ping(now)));
        }
        match &mut self.state {
            SessionState::Asking(_) => self.ask(now),
            SessionState::Held(session) => {
                // A voter that still has queued messages gets no repeats. Those messages are not lost, and copies would
                // only queue behind them.
                let idle = self.voters.idle();
                session.send_beat(&self.voters, now);
                for (number, observation) in session.outbox.overdue(now, self.times.beat) {
                    let to = idle
                        .iter()
                        .filter(|voter| session.is_for(&observation, voter, now))
                        .cloned()
                        .collect::<Vec<_>>();
                    let message = RunnerWord::Observe { session: session.id, number, observation };
                    to.iter().for_each(|voter| self.voters.send_to(voter, &message));
                }
            }
        }
    }

    pub(super) fn handle_voter_event(&mut self, event: VoterEvent) -> Result<(), RunnerError> {
        let Some(event) = self.handle_late_grant_event(event)? else { return Ok(()) };
        match event {
            VoterEvent::Connected(voter) => {
                match &mut self.state {
                    SessionState::Asking(_) => self.beat(),
                    SessionState::Held(session) => session.resend_unconfirmed(&self.voters, &voter),
                }
                Ok(())
            }
            VoterEvent::Message(voter, message) => self.handle_leader_message(voter, message),
            VoterEvent::Changed(voter, changes, all) => {
                if let SessionState::Held(session) = &mut self.state {
                    session.follow(&self.voters, &voter);
                    if changes.changed.session == session.id {
                        self.act_on_changes(&changes, &all);
                    }
                }
                Ok(())
            }
        }
    }

    fn handle_leader_message(&mut self, voter: NodeName, message: LeaderWord) -> Result<(), RunnerError> {
        if let LeaderWord::Granted { nonce, session } = message {
            self.granted(nonce, session);
            return Ok(());
        }
        if let LeaderWord::Members(members) = message {
            self.voters.learn(members);
            return Ok(());
        }
        if let LeaderWord::Routes(routes) = message {
            self.voters.learn_routes(pando_protocol::service::RoutingTable::new((*routes).clone()).into());
            return Ok(());
        }
        if let LeaderWord::Routing(routes) = message {
            self.voters.learn_routes(routes);
            return Ok(());
        }
        if let LeaderWord::Refused { nonce: _, why } = message {
            // The request and its refusal repeat with each beat, so only a new reason is logged.
            if self.refusal.as_ref() != Some(&why) {
                tracing::error!(why, "no session is granted");
                self.refusal = Some(why);
            }
            return Ok(());
        }
        let SessionState::Held(session) = &mut self.state else { return Ok(()) };
        // Only `Answer` and `Desired` show which voter leads. A former leader may still confirm an observation, and
        // deliveries use a stream of their own.
        if matches!(message, LeaderWord::Answer { .. } | LeaderWord::Desired(_)) {
            session.follow(&self.voters, &voter);
        }
        match message {
            LeaderWord::Answer { session: id, number } if id == session.id => {
                if let Some(end) = session.lease.answered(number) {
                    session.renewed_at = Some(self.processes.now());
                    self.guard.sent_kill_time(self.processes.now());
                    self.processes.order(ChildOrder::Renew(id, end.minus(FENCE_MARGIN)));
                    let ping = self.guard.ping(self.processes.now());
                    self.processes.order(ChildOrder::PingGuard(ping));
                    self.was_renewed = true;
                }
            }
            LeaderWord::Applied { session: id, through } if id == session.id => {
                session.outbox.applied(through);
                session.mail.applied(through);
                session.is_known |= through > 0;
                let now = self.processes.now();
                session.send_settlements(&self.voters, now);
                if let Some(holds) = session.mail.holds_workers() {
                    self.processes.order(ChildOrder::HoldWorkers(holds));
                }
                if session.adoption.take_if(|adoption| adoption.is_applied(through)).is_some() {
                    self.act_again();
                }
            }
            LeaderWord::Over { session: id } if id == session.id => {
                tracing::warn!(session = %id, "the cluster says that this session is over");
                self.session_over();
            }
            LeaderWord::Desired(desired) if desired.session == session.id => self.act(&desired),
            LeaderWord::Hands { session: id, hands } if id == session.id => {
                let fresh = session.mail.fresh(hands);
                if !fresh.is_empty() {
                    self.processes.order(ChildOrder::Deliver(fresh));
                }
            }
            LeaderWord::Rules(rules) => session.mail.learn_rules(rules),
            LeaderWord::Answer { .. }
            | LeaderWord::Applied { .. }
            | LeaderWord::Over { .. }
            | LeaderWord::Desired(_)
            | LeaderWord::Hands { .. } => {}
            LeaderWord::Part(_) | LeaderWord::Changes(_) => {} // The stream's reader has already assembled these.
            LeaderWord::Granted { .. }
            | LeaderWord::Refused { .. }
            | LeaderWord::Members(_)
            | LeaderWord::Routes(_)
            | LeaderWord::Routing(_) => {}
        }
        Ok(())
    }

    /// Reports an observation at once, or stores it for the next session.
    pub(super) fn observe(&mut self, observation: Observation) {
        let now = self.processes.now();
        match &mut self.state {
            SessionState::Held(session) => _ = session.observe(&self.voters, now, observation),
            SessionState::Asking(_) => self.survivors.note(observation),
        }
    }
}

impl HeldSession {
    /// Notes which voter leads. A new leader gets all unconfirmed observations, because the old one may have lost them.
    fn follow(&mut self, voters: &Voters, leader: &NodeName) {
        if self.leader.as_ref() != Some(leader) {
            self.leader = Some(leader.clone());
            self.resend_unconfirmed(voters, leader);
        }
    }

    /// Sends a beat. While the leader answers, only it gets the beats, so that a thousand runners cost the other voters
    /// little. All voters get [`RunnerWord::Holds`] whenever it changes.
    fn send_beat(&mut self, voters: &Voters, now: BootTime) {
        let leader = self.leads(now).cloned();
        let SentBeat { number, answered, answered_age } = self.lease.beat(now);
        let message = RunnerWord::Beat { session: self.id, number, answered, answered_age };
        let is_for_all = number % BROADCAST_EVERY == 0;
        match leader {
            Some(leader) if !is_for_all => voters.send_to(&leader, &message),
            _ => voters.broadcast(&message),
        }
        let holds = self.holds();
        if is_for_all || self.last_holds.as_ref() != Some(&holds) {
            voters.broadcast(&holds);
            self.last_holds = Some(holds);
        }
    }

    /// Sends an observation, and returns its number. An observation about a surviving run waits until the adoption was
    /// reported, and the result is then 0.
    ///
    /// While the leader answers, only the leader gets the observation. A new leader gets all unconfirmed observations
    /// as soon as the runner learns of it.
    pub(super) fn observe(&mut self, voters: &Voters, now: BootTime, observation: Observation) -> u64 {
        if self.adoption.as_mut().is_some_and(|adoption| adoption.holds_back(&observation)) {
            return 0;
        }
        self.send_delayed(voters, now);
        let (number, observation) = self.outbox.push(observation, now);
        self.send_observation(voters, now, number, observation);
        number
    }

    /// Sends an observation together with the next one, but no later than after `delay`.
    pub(super) fn observe_within(&mut self, delay: Duration, voters: &Voters, now: BootTime, observation: Observation) {
        if delay.is_zero() || self.adoption.is_some() {
            self.observe(voters, now, observation);
        } else {
            self.outbox.hold(observation, now, now.plus(delay));
        }
    }

    /// Sends the delayed observations.
    pub(super) fn send_delayed(&mut self, voters: &Voters, now: BootTime) {
        for (number, observation) in self.outbox.release() {
            self.send_observation(voters, now, number, observation);
        }
    }

    fn send_observation(&self, voters: &Voters, now: BootTime, number: u64, observation: Observation) {
        let leader = self.receiver(&observation, now);
        let message = RunnerWord::Observe { session: self.id, number, observation };
        match leader {
            Some(leader) => voters.send_to(leader, &message),
            None => voters.broadcast(&message),
        }
    }

    /// The leader. Returns `None` if it is unknown, or has been silent for so long that another voter may lead.
    fn leads(&self, now: BootTime) -> Option<&NodeName> {
        // A leader that answers late still counts as the leader until the lease is in danger. If all runners sent their
        // beats to all voters because the leader is slow, that would make an overload worse.
        let age = self.lease.age(now);
        let silence = self.renewed_at.map_or(age, |at| now.since(at));
        self.leader.as_ref().filter(|_| silence < self.leader_timeout && age < self.leader_timeout * 3)
    }

    /// The only voter that should get an observation. Large ones go to the last known leader even if it is silent.
    fn receiver(&self, observation: &Observation, now: BootTime) -> Option<&NodeName> {
        if is_large(observation) { self.leader.as_ref() } else { self.leads(now) }
    }

    /// Whether to repeat an observation to this voter.
    fn is_for(&self, observation: &Observation, voter: &NodeName, now: BootTime) -> bool {
        self.receiver(observation, now).is_none_or(|leader| leader == voter)
    }

    /// The message that names the current session and its newest delivery.
    fn holds(&self) -> RunnerWord {
        RunnerWord::Holds { session: self.id, hand: self.mail.newest(), window: None }
    }

    /// Sends the session and all unconfirmed observations to a voter that may have missed them.
    fn resend_unconfirmed(&self, voters: &Voters, to: &NodeName) {
        voters.send_to(to, &self.holds());
        for (number, observation) in self.outbox.unconfirmed() {
            voters.send_to(to, &RunnerWord::Observe { session: self.id, number, observation: observation.clone() });
        }
    }
}

/// Once in this many beats, all voters get the beat and [`RunnerWord::Holds`]. An earlier message may have been lost,
/// and the next leader should already know the session.
const BROADCAST_EVERY: u64 = 25;

fn is_large(observation: &Observation) -> bool {
    matches!(observation, Observation::Settled(_))
}
