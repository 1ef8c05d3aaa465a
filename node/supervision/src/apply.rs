//! The only way to change replicated state.

use std::sync::Arc;
use std::time::Duration;

use pando_protocol::codec;
use pando_protocol::codec::SECTION_LIMIT;
use pando_protocol::ids::{ClientId, Path};
use pando_protocol::message::{Changed, Difference, Write};
use pando_protocol::rejection::Rejection;

use crate::command::{Applied, Command, Done, EventKind, Outcome, Stamp};
use crate::state::change::Change;
use crate::state::cluster::{ClientRecord, Cluster, Supervisor, SupervisorPhase};
use crate::state::steps::CHILD;
use crate::timers;
use crate::versions::RULES_3;

/// Replies kept of one client.
pub const REPLIES_KEPT: usize = 1_024;
/// Bytes of replies kept of one client, beside the newest: enough for seven requests whose every message was known.
pub const REPLY_BYTES_KEPT: u64 = 1 << 20;
/// Bytes of replies kept of all clients together. Beyond it all replies to those that were heard of longest ago are forgotten.
pub const ALL_REPLY_BYTES_KEPT: u64 = 64 << 20;
/// What a reply takes in memory beyond its own bytes.
const REPLY_OVERHEAD: u64 = 128;
/// Bytes of differences in one reply: what stands in it has to fit into a frame.
pub const DIFFERENCE_BYTES: usize = 2 << 20;
/// Clients whose replies are kept.
pub const CLIENTS_KEPT: usize = 10_000;
/// Cluster time after which a client that is not heard is forgotten.
pub const CLIENT_FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

/// Runs everything that is due at `stamp`, then `command`. Deterministic to the byte. A panic in what is due is caught: the timer
/// is dropped, with an event of [`EventKind::RulePanicked`].
///
/// # Panics
/// Where `command` panics: only by a bug of ours. Whoever calls it keeps a clone, puts that back and answers *internal*, identically on every voter.
pub fn apply(cluster: &mut Cluster, stamp: Stamp, command: Command) -> Applied {
    // The commands of one entry share a stamp. Only the first of them takes a step of the work that is due.
    let takes_step = stamp.at > cluster.head.now || matches!(command, Command::Tick) || !cluster.follows(RULES_3);
    // A stamp from a leader whose clock lags never turns time back.
    cluster.head.now = cluster.head.now.max(stamp.at);
    let mut events = if takes_step { timers::run(cluster, stamp.wall) } else { Vec::new() };
    let mut change = Change::new(cluster, stamp.wall);
    let outcome = change.command(command);
    change.settle();
    events.extend(change.events);
    Applied { outcome, events }
}

/// When something happens by itself next, in cluster time; `None` while nothing will. A tick is due then.
pub fn next_deadline(cluster: &Cluster) -> Option<Duration> {
    let first = |timers: &imbl::OrdSet<(Duration, Path)>| timers.get_min().map(|(at, _)| *at);
    let departure = cluster.departures.first().map(|_| cluster.head.now);
    let cooldown = cluster.cooldown.as_ref().filter(|cooldown| cooldown.skipped).map(|cooldown| cooldown.until);
    [first(&cluster.timers), first(&cluster.mail_timers), cluster.queue_resumes, departure, cooldown]
        .into_iter()
        .flatten()
        .min()
}

impl Change<'_> {
    pub(crate) fn delay_is_over(&mut self, path: &Path) {
        self.reindex(path);
        self.work += CHILD;
        if let Some(pending) = self.cluster.pending_at(path) {
            let order = pending.order;
            self.to_place.insert((order, path.clone()));
        } else if let Some(Supervisor { phase: SupervisorPhase::Delayed { .. }, .. }) = self.cluster.supervisor(path) {
            self.work += CHILD * self.cluster.walk(path).len();
            self.start(path);
        }
    }

    /// Lets all follow that follows from what was done: places for who waits, the next step of each group, and messages for
    /// workers.
    pub(crate) fn settle(&mut self) {
        self.begin_step();
        loop {
            self.start_postponed();
            self.place_waiting();
            let Some(path) = self.unsettled.pop_last() else { break };
            self.advance_groups(&path);
        }
        self.tell_who_waits();
        self.begin_step();
        self.mail().settle_mail();
        self.apply_rulings(); // None of these charges a budget: only results of workers do.
        self.update_index();
        debug_assert!(self.counted.is_true(self.cluster), "something changed that was counted, and was not noted");
    }

    fn command(&mut self, command: Command) -> Outcome {
        match command {
            Command::Tick => Ok(Done::Ticked),
            Command::Write(write) => self.write_once(write),
            Command::GrantSession(request) => self.grant_session(request),
            Command::EndSession { node, session, proof } => Ok(self.session_over(&node, session, proof)),
            Command::Observe { node, session, number, observation } => {
                self.observe(&node, session, number, observation)
            }
            Command::RaiseRules(version) => Ok(self.raise_rules(version)),
            Command::Stand(standing) => Ok(self.stand(standing)),
            Command::NodeKnows { node, session, rules } => self.node_knows(&node, session, rules),
        }
    }

    fn raise_rules(&mut self, version: u32) -> Done {
        if version > self.cluster.head.rules {
            self.mail().skip_used_numbers(version);
            self.cluster.head.rules = version;
            self.reindex_drained();
            self.event(EventKind::RulesRaised, None, None, format!("the rules of version {version} hold from here on"));
        }
        Done::Rules(self.cluster.head.rules)
    }

    /// Applies a client's change, once: a retry gets the reply that the first one got.
    fn write_once(&mut self, write: Write) -> Outcome {
        let Write { client, sequence, lowest_unanswered, change } = write;
        if let Some(reply) = earlier_reply(self.cluster, client, sequence) {
            return reply;
        }
        let outcome = self.request(change).map(|changed| Done::Changed(within_bounds(changed)));
        remember(self.cluster, client, sequence, lowest_unanswered, &outcome);
        outcome
    }
}

impl ClientRecord {
    fn forget_oldest_reply(&mut self) {
        let forgotten = self.replies.remove_first();
        // Most clients have one, which needs not be weighed again.
        self.bytes = if self.replies.is_empty() { 0 } else { self.bytes - forgotten.map_or(0, |reply| weight(&reply)) };
    }

    /// What its replies take of [`ALL_REPLY_BYTES_KEPT`].
    pub(crate) fn weight(&self) -> u64 {
        self.bytes + self.replies.len() as u64 * REPLY_OVERHEAD
    }
}

/// What a reply takes in a snapshot, where all that one client was answered stands in one part.
pub(crate) fn weight(outcome: &Outcome) -> u64 {
    codec::encoded_length(outcome).map_or(SECTION_LIMIT, |bytes| bytes.min(SECTION_LIMIT)) as u64
}

/// Leaves differences out that are too many for one reply: the longest paths of a large tree alone are.
fn within_bounds(mut changed: Changed) -> Changed {
    let mut bytes = 0;
    let fit = changed.differences.iter().take_while(|Difference { path, what: _, keys, waits_for }| {
        bytes += waits_for.as_ref().map_or(0, |path| path.as_str().len() + 8);
        bytes += path.as_str().len() + keys.iter().map(|key| key.len() + 1).sum::<usize>() + 3;
        bytes <= DIFFERENCE_BYTES
    });
    let fit = fit.count();
    changed.differences.truncate(fit);
    changed
}

/// The reply to a request that was applied before; `None` if the request is new.
fn earlier_reply(cluster: &Cluster, client: ClientId, sequence: u64) -> Option<Outcome> {
    let too_late = Err(Rejection::TooLateToTell);
    // A client begins at 1, so an unknown client with a higher number has been forgotten.
    let Some(record) = cluster.clients.get(&client) else { return (sequence > 1).then_some(too_late) };
    let reply = record.replies.get(sequence).map(|reply| reply.as_ref().clone());
    reply.or((sequence < record.forgotten_below).then_some(too_late))
}

fn take_client(cluster: &mut Cluster, client: ClientId) -> Option<Arc<ClientRecord>> {
    let record = cluster.clients.remove(&client)?;
    cluster.head.reply_bytes -= record.weight();
    cluster.client_ages.remove(&(record.heard, client));
    cluster.answered.remove(&(record.heard, client));
    Some(record)
}

/// Changes what is known of a client, which may be nothing yet. The sorted sets follow only where it moves in them: a client that
/// was heard in this second already stays where it is.
fn change_client(cluster: &mut Cluster, client: ClientId, change: impl FnOnce(&mut ClientRecord)) {
    let Cluster { head, clients, client_ages, answered, .. } = &mut *cluster;
    let record = Arc::make_mut(clients.entry(client).or_default());
    let before = (record.heard, !record.replies.is_empty());
    let weight = record.weight();
    change(record);
    let after = (record.heard, !record.replies.is_empty());
    head.reply_bytes = head.reply_bytes + record.weight() - weight;
    // One that is new has no replies before, and one after.
    if before != after {
        client_ages.remove(&(before.0, client));
        answered.remove(&(before.0, client));
        client_ages.insert((after.0, client));
        if after.1 {
            answered.insert((after.0, client));
        }
    }
}

/// Those of the clients that were heard of longest ago. The clients stay known: whoever asks again is told that it is too late,
/// where a change would be made twice otherwise.
fn forget_replies_beyond(cluster: &mut Cluster, bytes: u64) {
    while cluster.head.reply_bytes > bytes {
        let Some((_, client)) = cluster.answered.get_min().copied() else { return };
        change_client(cluster, client, |record| {
            let newest = record.replies.last().unwrap_or(0);
            let forgotten_below = record.forgotten_below.max(newest + 1);
            *record = ClientRecord { heard: record.heard, forgotten_below, ..ClientRecord::default() };
        });
    }
}

fn remember(cluster: &mut Cluster, client: ClientId, sequence: u64, lowest: u64, outcome: &Outcome) {
    // To the second: a client that makes thousands of changes moves once in the sets that go by this.
    let heard = Duration::from_secs(cluster.head.now.as_secs());
    let is_full = cluster.clients.len() >= CLIENTS_KEPT;
    if is_full
        && !cluster.clients.contains_key(&client)
        && let Some((_, oldest)) = cluster.client_ages.get_min().copied()
    {
        take_client(cluster, oldest);
    }
    change_client(cluster, client, |record| {
        record.heard = heard;
        // A client never waits for a sequence above its newest one, whatever it claims.
        record.forgotten_below = record.forgotten_below.max(lowest.min(sequence));
        while record.replies.first().is_some_and(|oldest| oldest < record.forgotten_below) {
            record.forget_oldest_reply();
        }
        record.bytes += weight(outcome);
        record.replies.insert(sequence, Arc::new(outcome.clone()));
        while (record.replies.len() > REPLIES_KEPT || record.bytes > REPLY_BYTES_KEPT)
            && record.replies.len() > 1
            && let Some(oldest) = record.replies.first()
        {
            record.forget_oldest_reply();
            record.forgotten_below = record.forgotten_below.max(oldest + 1);
        }
    });
    forget_replies_beyond(cluster, ALL_REPLY_BYTES_KEPT);
}

pub(crate) fn forget_silent_clients(cluster: &mut Cluster) {
    while let Some(client) = silent_client(cluster) {
        take_client(cluster, client);
    }
}

/// A client that has been silent for so long that it is to be forgotten.
pub(crate) fn silent_client(cluster: &Cluster) -> Option<ClientId> {
    let (heard, client) = cluster.client_ages.get_min()?;
    (cluster.head.now.saturating_sub(*heard) >= CLIENT_FORGOTTEN_AFTER).then_some(*client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_to_all_clients_are_bounded_and_who_was_heard_of_longest_ago_is_told_that_it_is_too_late() {
        let mut cluster = Cluster::default();
        let mut change = Change::new(&mut cluster, 0);
        let long = || Err(Rejection::BadRequest("x".repeat(usize::try_from(REPLY_BYTES_KEPT).unwrap())));
        let clients = u128::from(ALL_REPLY_BYTES_KEPT / REPLY_BYTES_KEPT) + 2;
        for client in 0..clients {
            change.cluster.head.now += Duration::from_secs(1);
            remember(change.cluster, ClientId(client), 1, 1, &long());
        }
        let mut ask_again = |client| {
            let pause = pando_protocol::message::Change::Pause("/t/a".parse().unwrap());
            let write = Write { client: ClientId(client), sequence: 1, lowest_unanswered: 1, change: pause };
            change.write_once(write)
        };
        assert_eq!(ask_again(0), Err(Rejection::TooLateToTell));
        assert_eq!(ask_again(clients - 1), long());
        assert_eq!((cluster.clients.len() as u128, cluster.client_ages.len() as u128), (clients, clients));
        assert!(cluster.head.reply_bytes <= ALL_REPLY_BYTES_KEPT);
        assert_eq!(crate::check::check(&cluster), Ok(()));
        assert_eq!(crate::state::parts::from_parts(crate::state::parts::parts(&cluster)), Ok(cluster));
    }
}
