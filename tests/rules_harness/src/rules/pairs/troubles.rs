//! Defines what goes wrong in the table of pairs.

use std::time::Duration;

use pando_protocol::message::Change;

use crate::rules::application::shape::QUEUE;
use crate::rules::application::{Application, BREAKING, BULK, DATABASE_NODE, GOOD, Hang, POISON, SLOTS};
use crate::rules::specs::{path, written};

const ELECTION: Duration = Duration::from_secs(2);
/// The pool [`BULK`] has as many workers as the cluster has slots.
const BULK_WORKERS: usize = 3 * SLOTS as usize;

/// What goes wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The outside dependency is away for 8 s.
    ShortOutage,
    /// It is away for five minutes.
    LongOutage,
    /// It is away for 5 s in every 30 s, six times.
    Flapping,
    /// The node of the database is down for 20 s.
    Reboot,
    /// The leader's node is down for 20 s, and nothing is committed during the election.
    DeadLeader,
    /// One node cannot run the programs for two minutes.
    BrokenNode,
    /// Three messages that crash each worker arrive, 15 s apart.
    Poison,
    /// One message makes each worker that it reaches fail on all messages. Pando gets five minutes to set it aside.
    BreakingMessage,
    /// The database hangs for four minutes, and no new process gets ready.
    HangingDatabase,
    /// It hangs for as long, but the queue workers get ready without it.
    UncheckedHang,
    /// A sleeping pool of another tree gets a backlog that never ends, and takes all free slots. After 10 s, the outside
    /// dependency is away for 8 s, so the application frees its slots too.
    FullNodes,
}

impl Trouble {
    /// The troubles of the machines and of the outside dependency.
    pub const OUTAGES: [Self; 6] = [
        Self::ShortOutage,
        Self::LongOutage,
        Self::Flapping,
        Self::Reboot,
        Self::DeadLeader,
        Self::BrokenNode,
    ];
    /// All other troubles.
    pub const OTHERS: [Self; 5] = [
        Self::Poison,
        Self::BreakingMessage,
        Self::HangingDatabase,
        Self::UncheckedHang,
        Self::FullNodes,
    ];

    /// How long the trouble lasts.
    pub fn length(self) -> Duration {
        Duration::from_secs(match self {
            Self::ShortOutage => 8,
            Self::LongOutage | Self::BreakingMessage => 300,
            Self::Flapping => 155,
            Self::Reboot | Self::DeadLeader => 20,
            Self::BrokenNode => 120,
            Self::Poison => 30,
            Self::HangingDatabase | Self::UncheckedHang => 240,
            Self::FullNodes => 18,
        })
    }

    /// Sets the surroundings to what they are this long after the trouble has begun.
    pub(super) fn cause(self, app: &mut Application, time: Duration) {
        let lasts = time < self.length();
        let is_every = |seconds: u128| time.as_millis().is_multiple_of(seconds * 1_000);
        match self {
            Self::ShortOutage | Self::LongOutage => app.is_dependency_away = lasts,
            Self::Flapping => app.is_dependency_away = lasts && time.as_secs() % 30 < 5,
            Self::BrokenNode => app.broken_node = lasts.then(|| "n2".parse().expect("a name")),
            Self::Reboot if time.is_zero() => app.world.lose(DATABASE_NODE),
            Self::Reboot if time == self.length() => app.world.rejoin(DATABASE_NODE),
            Self::DeadLeader if time.is_zero() => app.lacks_leader = true,
            Self::DeadLeader if time == ELECTION => {
                app.lacks_leader = false;
                app.world.lose("n2");
            }
            Self::DeadLeader if time == self.length() => app.world.rejoin("n2"),
            Self::Poison if time <= self.length() && is_every(15) => app.send(QUEUE, POISON, 1),
            Self::BreakingMessage if time.is_zero() => app.send(QUEUE, BREAKING, 1),
            Self::HangingDatabase => app.hang = lasts.then_some(Hang::AlsoAtStart),
            Self::UncheckedHang => app.hang = lasts.then_some(Hang::OnlyInHandlers),
            Self::FullNodes => {
                app.is_dependency_away = lasts && time.as_secs() >= 10;
                if is_every(10) {
                    refill_backlog(app);
                }
            }
            Self::Reboot | Self::DeadLeader | Self::Poison | Self::BreakingMessage => {}
        }
    }
}

fn refill_backlog(app: &mut Application) {
    let mailbox = app.world.sim.cluster.mailbox(&path(BULK));
    let held = mailbox.map(|mailbox| mailbox.messages.len());
    if held.is_none() {
        let keys = format!("count = {BULK_WORKERS}\nmailbox.prefetch = 1\nsleep = {{}}");
        app.change(Change::Apply(written("name = 'bulk'", &[("pool", &keys)])));
    }
    let missing = 3 * BULK_WORKERS - held.unwrap_or(0);
    if missing > 0 {
        app.send(BULK, GOOD, missing);
    }
}
