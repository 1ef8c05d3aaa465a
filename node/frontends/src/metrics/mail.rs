//! Exports the metrics of mailboxes.
//! Each mailbox has one series per metric, or one per cause or payer. Single messages, tenants and workers never get a series.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use pando_node_api::problems::pause_for_room;
use pando_protocol::mail::DeathKind;
use pando_supervision::Cluster;
use pando_supervision::cluster::Member;
use pando_supervision::mail::{Mailbox, MailboxCounters, State};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfMailbox {
    mailbox: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfDeath {
    mailbox: String,
    cause: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfPayer {
    mailbox: String,
    payer: String,
}

/// How a number is read off something.
type Read<T> = fn(&T) -> u64;
/// A name, its help, and how its number is read.
type Metric<T> = (&'static str, &'static str, Read<T>);
type Gauges = Family<OfMailbox, Gauge>;
type Counters = Family<OfMailbox, Counter>;
type Seconds = Family<OfMailbox, Gauge<f64, AtomicU64>>;
type SecondsTotal = Family<OfMailbox, Counter<f64, AtomicU64>>;

/// Registers the metrics of every mailbox.
pub(super) fn of_mailboxes(registry: &mut Registry, cluster: &Cluster) {
    let gauges: [Metric<Mailbox>; 8] = [
        (
            "mailbox_waiting",
            "Messages that wait for a worker, including delayed ones",
            Mailbox::waiting,
        ),
        ("mailbox_in_flight", "Messages that workers hold", Mailbox::in_flight),
        (
            "mailbox_undecided",
            "Messages that wait until a worker is known to be well or sick",
            |mailbox| mailbox.queues.undecided.len() as u64,
        ),
        (
            "mailbox_messages_limit",
            "Limit on the number of messages, including dead letters (max_messages)",
            |mailbox| u64::from(mailbox.spec.max_messages),
        ),
        ("mailbox_scheduled", "Messages that are not due yet", |mailbox| {
            mailbox.scheduled.count()
        }),
        (
            "mailbox_paused",
            "1 while an operator has paused the mailbox",
            |mailbox| u64::from(mailbox.paused),
        ),
        ("mailbox_keys_with_state", "Keys that have state", |mailbox| {
            mailbox.key_summary().states
        }),
        ("mailbox_held_keys", "Keys that dead letters block", |mailbox| {
            mailbox.key_summary().held
        }),
    ];
    for (name, help, value) in gauges {
        registry.register(name, help, now(cluster, value));
    }
    pauses_for_room(registry, cluster);
    workers(registry, cluster);
    sizes(registry, cluster);
    let bytes: [Metric<Mailbox>; 2] = [
        (
            "mailbox_state",
            "Bytes of state that count against max_bytes",
            |mailbox| mailbox.key_summary().state_bytes,
        ),
        (
            "mailbox_limit",
            "Limit on the bytes in the mailbox (max_bytes)",
            |mailbox| mailbox.spec.max_bytes,
        ),
    ];
    for (name, help, value) in bytes {
        registry.register_with_unit(name, help, Unit::Bytes, now(cluster, value));
    }
    let counters: [Metric<MailboxCounters>; 6] = [
        ("mailbox_enqueued", "Messages that the mailbox accepted", |ledger| {
            ledger.enqueued
        }),
        ("mailbox_done", "Messages handled", |ledger| ledger.done),
        ("mailbox_purged", "Messages that operators purged", |ledger| {
            ledger.purged
        }),
        ("mailbox_hand_outs", "Messages handed to workers", |ledger| {
            ledger.delivered
        }),
        (
            "mailbox_ids_forgotten",
            "Message ids that were forgotten for lack of room less than ten minutes after their message was done or \
             purged",
            |ledger| ledger.ids_forgotten,
        ),
        (
            "mailbox_redeliveries",
            "Repeated deliveries of messages. The first delivery after a redrive does not count",
            |ledger| ledger.redelivered,
        ),
    ];
    for (name, help, value) in counters {
        let family = Counters::default();
        registry.register(name, help, family.clone());
        for (path, mailbox) in &cluster.mail {
            family
                .get_or_create(&OfMailbox {
                    mailbox: path.to_string(),
                })
                .inc_by(value(&mailbox.counters));
        }
    }
    deaths(registry, cluster);
    attempts(registry, cluster);
    times(registry, cluster);
}

/// A number of every mailbox, as it is now.
fn now(cluster: &Cluster, value: Read<Mailbox>) -> Gauges {
    let family = Gauges::default();
    for (path, mailbox) in &cluster.mail {
        let of = OfMailbox {
            mailbox: path.to_string(),
        };
        family
            .get_or_create(&of)
            .set(i64::try_from(value(mailbox)).unwrap_or(i64::MAX));
    }
    family
}

/// An overfull target alone does not count, because it may pause only tenants that have no message here.
fn pauses_for_room(registry: &mut Registry, cluster: &Cluster) {
    let paused = Gauges::default();
    for (path, mailbox) in &cluster.mail {
        let of = OfMailbox {
            mailbox: path.to_string(),
        };
        let is_paused = pause_for_room(cluster, path, mailbox).is_some();
        paused.get_or_create(&of).set(is_paused.into());
    }
    let help = "1 while the mailbox, or one of its tenants, pauses because its follow-ups or its state have overfilled a mailbox";
    registry.register("mailbox_paused_for_room", help, paused);
}

fn sizes(registry: &mut Registry, cluster: &Cluster) {
    let [counted, follow_ups] = [Gauges::default(), Gauges::default()];
    for (path, mailbox) in &cluster.mail {
        let of = OfMailbox {
            mailbox: path.to_string(),
        };
        let bytes = mailbox.load_for_senders(cluster, path).bytes;
        counted.get_or_create(&of).set(bytes as i64);
        follow_ups.get_or_create(&of).set((mailbox.bytes - bytes) as i64);
    }
    let help = "Bytes that count against max_bytes, dead letters and state included";
    registry.register_with_unit("mailbox", help, Unit::Bytes, counted);
    let help = "Bytes of follow-ups that do not count against max_bytes";
    registry.register_with_unit("mailbox_follow_up", help, Unit::Bytes, follow_ups);
}

fn workers(registry: &mut Registry, cluster: &Cluster) {
    let [sick, awake] = [Gauges::default(), Gauges::default()];
    for (path, mailbox) in &cluster.mail {
        let of = OfMailbox {
            mailbox: path.to_string(),
        };
        let workers = mailbox.workers.iter();
        let counted =
            workers.filter(|(at, worker)| worker.is_sick() && !cluster.member(at).is_some_and(Member::is_asleep));
        sick.get_or_create(&of).set(counted.count() as i64);
        if let Some(count) = cluster.awake_workers(path) {
            awake.get_or_create(&of).set(count as i64);
        }
    }
    registry.register(
        "mailbox_sick_workers",
        "Workers that are considered sick: alert on it",
        sick,
    );
    registry.register(
        "mailbox_awake_workers",
        "Workers that are awake, in a mailbox with the key sleep",
        awake,
    );
}

fn deaths(registry: &mut Registry, cluster: &Cluster) {
    let dead = Family::<OfDeath, Gauge>::default();
    let died = Family::<OfDeath, Counter>::default();
    registry.register(
        "mailbox_dead_letters",
        "Dead letters that are kept, by cause",
        dead.clone(),
    );
    registry.register(
        "mailbox_deaths",
        "Messages that were set aside as dead letters, by cause: alert when it rises",
        died.clone(),
    );
    for (path, mailbox) in &cluster.mail {
        let mut kept = BTreeMap::<DeathKind, i64>::new();
        for letter in mailbox.dead.values() {
            *kept.entry(letter.kind).or_default() += 1;
        }
        for &kind in DeathKind::KNOWN {
            let of = OfDeath {
                mailbox: path.to_string(),
                cause: kind.as_str().to_owned(),
            };
            dead.get_or_create(&of).set(kept.get(&kind).copied().unwrap_or(0));
            died.get_or_create(&of)
                .inc_by(mailbox.counters.died.get(&kind).copied().unwrap_or(0));
        }
    }
}

fn attempts(registry: &mut Registry, cluster: &Cluster) {
    let payers: [(&str, Read<MailboxCounters>); 5] = [
        ("message", |ledger| ledger.charged),
        ("worker", |ledger| ledger.worker_paid),
        ("node_loss", |ledger| ledger.node_losses),
        ("several", |ledger| ledger.several),
        ("nobody", |ledger| ledger.unpaid),
    ];
    let family = Family::<OfPayer, Counter>::default();
    registry.register(
        "mailbox_failed_attempts",
        "Attempts that did not succeed, by who was charged. Each attempt counts once, as soon as that is decided",
        family.clone(),
    );
    for (path, mailbox) in &cluster.mail {
        for (payer, value) in payers {
            let of = OfPayer {
                mailbox: path.to_string(),
                payer: payer.to_owned(),
            };
            family.get_or_create(&of).inc_by(value(&mailbox.counters));
        }
    }
}

fn times(registry: &mut Registry, cluster: &Cluster) {
    let oldest = Seconds::default();
    registry.register_with_unit(
        "mailbox_oldest_age",
        "Cluster time since the oldest waiting message was accepted; 0 if no message waits",
        Unit::Seconds,
        oldest.clone(),
    );
    let waited = SecondsTotal::default();
    let worked = SecondsTotal::default();
    registry.register_with_unit(
        "mailbox_hand_out_latency",
        "Total cluster time from accepting messages to their first hand-out. For the mean, divide its rate by the \
         rate of hand-outs minus redeliveries",
        Unit::Seconds,
        waited.clone(),
    );
    registry.register_with_unit(
        "mailbox_settlement_latency",
        "Total cluster time from handing messages out until they were done. For the mean, divide its rate by the rate \
         of done messages",
        Unit::Seconds,
        worked.clone(),
    );
    for (path, mailbox) in &cluster.mail {
        let of = OfMailbox {
            mailbox: path.to_string(),
        };
        let waiting = mailbox
            .messages
            .values()
            .find(|message| !matches!(message.state, State::Held(_)));
        let age = waiting.map_or(0.0, |message| {
            cluster.head.now.saturating_sub(message.content.at).as_secs_f64()
        });
        oldest.get_or_create(&of).set(age);
        waited.get_or_create(&of).inc_by(mailbox.counters.waited.as_secs_f64());
        worked.get_or_create(&of).inc_by(mailbox.counters.worked.as_secs_f64());
    }
}
