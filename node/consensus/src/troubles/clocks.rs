//! Compares the wall clock with the clocks of the voters.
//!
//! A node remembers what each voter's clock showed, and adds the time that has passed since on its own monotonic clock.
//! So it can compare the clocks at any moment without asking again. It notices a jump of its own wall clock at once,
//! before a wrong time can reach the Raft log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use pando_node_host::directory::Directory;
use pando_node_host::peer::{PeerAnswer, PeerCall};
use pando_node_host::transport::Peers;
use pando_protocol::human;
use pando_protocol::ids::NodeName;
use tokio::time::Instant;

use super::{TroubleKind, Troubles};
use crate::control::{Control, Urgency};

/// Two clocks agree if they differ by at most this many milliseconds. NTP keeps them far closer.
const TOLERANCE: u64 = 2_000;
/// How long a node waits when it asks a voter for its time. A later answer would be too imprecise to compare clocks.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// A node reads its own clock this often.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The interval at which a voter asks the other voters for their time. An agent asks this often too, as long as its
/// clock is not known to agree with a majority of the voters.
const VOTERS_ASK_EVERY: Duration = Duration::from_secs(5);
/// The interval at which an agent asks the voters for their time, if its clock agrees with a majority of them. It is
/// long because there may be many agents, and the cluster bases no decision on their clocks.
const AGENTS_ASK_EVERY: Duration = Duration::from_secs(300);

/// The wall clock of a node. If the local clock is wrong, this shows the time of the majority of the voters instead.
/// Clones share it.
#[derive(Debug, Clone, Default)]
pub struct WallClock(Arc<Mutex<Comparison>>);

#[derive(Debug, Default)]
struct Comparison {
    /// The last reading of each other voter's clock, and when it was taken.
    readings: BTreeMap<NodeName, (u64, Instant)>,
    /// The number of all voters.
    voters: usize,
    /// Whether this node is a voter.
    is_voter: bool,
    /// Records whether this node has asked the other voters for their time since it became the leader. It holds the
    /// number of the leadership (1 for the first of this process, and so on) during which the node last asked, or
    /// `None` if it did not lead then.
    asked_in: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum ClockVerdict {
    /// A majority of the voters agrees with this clock.
    Right,
    /// A majority of the voters agrees on another time. The fields are one of those voters and its time.
    Wrong(NodeName, u64),
    /// No majority is known to agree on any time.
    Undecided,
}

impl WallClock {
    /// Milliseconds since the Unix epoch.
    pub fn now(&self) -> u64 {
        let own = human::now();
        match self.comparison().verdict(own) {
            ClockVerdict::Wrong(_, majority) => majority,
            ClockVerdict::Right | ClockVerdict::Undecided => own,
        }
    }

    /// Whether the leader may trust this clock to start scheduled jobs. That is so if a majority of the voters is known
    /// to agree on a time, or if this node has asked the voters since it became the leader. `epoch` identifies its
    /// current leadership.
    pub fn is_checked(&self, epoch: u64) -> bool {
        let comparison = self.comparison();
        comparison.asked_in == Some(epoch) || comparison.verdict(human::now()) != ClockVerdict::Undecided
    }

    fn verdict(&self) -> ClockVerdict {
        self.comparison().verdict(human::now())
    }

    fn comparison(&self) -> MutexGuard<'_, Comparison> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Comparison {
    fn verdict(&self, own: u64) -> ClockVerdict {
        let times = || {
            self.readings
                .iter()
                .map(|(voter, (time, at))| (voter, time + at.elapsed().as_millis() as u64))
        };
        let agreeing = |with: u64| times().filter(|(_, time)| time.abs_diff(with) <= TOLERANCE).count();
        let majority = self.voters / 2 + 1;
        if agreeing(own) + usize::from(self.is_voter) >= majority {
            return ClockVerdict::Right;
        }
        let witness = times().find(|(_, time)| time.abs_diff(own) > TOLERANCE && agreeing(*time) >= majority);
        witness.map_or(ClockVerdict::Undecided, |(voter, time)| {
            ClockVerdict::Wrong(voter.clone(), time)
        })
    }
}

/// Compares the clocks regularly and reports a wrong one. A leader with a wrong clock transfers its leadership. This
/// never returns.
pub async fn compare(
    own: NodeName,
    control: Option<Control>,
    has_joined: impl Fn() -> bool,
    troubles: Troubles,
    peers: Peers,
    directory: Directory,
) {
    let clock = &troubles.clock;
    let mut leadership = control.as_ref().map(|control| control.leadership.clone());
    let mut asked = None::<Instant>;
    let mut was_wrong = false;
    loop {
        let epoch = control.as_ref().and_then(Control::leader_epoch);
        let verdict = clock.verdict();
        let is_settled_agent = control.is_none() && verdict == ClockVerdict::Right;
        let pause = if is_settled_agent {
            AGENTS_ASK_EVERY
        } else {
            VOTERS_ASK_EVERY
        };
        let has_changed = matches!(verdict, ClockVerdict::Wrong(..)) != was_wrong;
        let is_new_leader = epoch.is_some() && clock.comparison().asked_in != epoch;
        let is_due = has_changed || asked.is_none_or(|asked| asked.elapsed() >= pause);
        if is_new_leader || (is_due && has_joined()) {
            asked = Some(Instant::now());
            ask_voters(clock, &own, &peers, &directory).await;
            clock.comparison().asked_in = epoch;
            let wrong = match clock.verdict() {
                ClockVerdict::Wrong(witness, time) => Some((witness, time)),
                ClockVerdict::Right | ClockVerdict::Undecided => None,
            };
            was_wrong = wrong.is_some();
            let found = wrong
                .iter()
                .map(|(_, time)| (own.clone(), difference(&own, human::now(), *time)));
            troubles.set(TroubleKind::WrongClock, found);
            if let Some((witness, _)) = wrong
                && let Some(control) = control.as_ref().filter(|control| control.leads())
            {
                transfer_leadership(control, witness).await;
            }
        }
        let led_anew = async {
            match &mut leadership {
                Some(leadership) => leadership.changed().await.ok(),
                None => None,
            }
        };
        tokio::select! {
            biased;
            Some(()) = led_anew => {}
            () = tokio::time::sleep(CHECK_EVERY) => {}
        }
    }
}

/// Asks the other voters for their time, and stores the answers in `clock`. If a voter does not answer, its last answer
/// is kept and advanced by the elapsed time. So if one of three voters is down and the other two clocks disagree, the
/// old answer still shows which of them is right.
async fn ask_voters(clock: &WallClock, own: &NodeName, peers: &Peers, directory: &Directory) {
    let voters = directory.voters();
    {
        let mut comparison = clock.comparison();
        comparison.voters = voters.len();
        comparison.is_voter = voters.contains_key(own);
        comparison.readings.retain(|voter, _| voters.contains_key(voter));
    }
    let ask = async |voter: &NodeName, address: &str| {
        let asked = Instant::now();
        if let Ok(PeerAnswer::Clock(time)) = peers.ask(voter, address, &PeerCall::Clock, ANSWER_LIMIT).await {
            clock
                .comparison()
                .readings
                .insert(voter.clone(), (time, asked + asked.elapsed() / 2));
        }
    };
    join_all(
        voters
            .iter()
            .filter(|(voter, _)| *voter != own)
            .map(|(voter, address)| ask(voter, address)),
    )
    .await;
}

async fn transfer_leadership(control: &Control, witness: NodeName) {
    // This leader's clock is wrong, so transfer the leadership. Prefer `witness`, a voter whose clock agrees with the
    // majority. If that fails, for example because `witness` has died, take any voter.
    let moved = match control.transfer(Some(witness), Urgency::Normal).await {
        Err(_) if control.leads() => control.transfer(None, Urgency::Normal).await,
        moved => moved,
    };
    match moved {
        Ok(leader) => tracing::info!(%leader, "this node handed over leadership because its clock is wrong"),
        Err(why) => tracing::warn!(why, "this node has a wrong clock, but could not hand over leadership"),
    }
}

fn difference(own: &NodeName, time: u64, majority: u64) -> String {
    let direction = if time > majority { "ahead of" } else { "behind" };
    // Rounding keeps two hours from being shown as 1 h 59 min.
    let size = human::millis((time.abs_diff(majority) + 500) / 1_000 * 1_000);
    format!("the clock of {own} is {size} {direction} the clocks of most voters")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_800_000_000_000;
    const LATER: u64 = NOON + 7_200_000;

    fn compared(voters: usize, is_voter: bool, times: &[u64]) -> Comparison {
        let reading = |(n, time): (usize, &u64)| (format!("n{n}").parse().unwrap(), (*time, Instant::now()));
        Comparison {
            readings: times.iter().enumerate().map(reading).collect(),
            voters,
            is_voter,
            asked_in: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_majority_that_agrees_can_overrule_a_clock() {
        let wrong = ClockVerdict::Wrong("n0".parse().unwrap(), NOON);
        assert_eq!(compared(3, true, &[NOON, NOON + 900]).verdict(LATER), wrong);
        assert_eq!(compared(3, false, &[NOON, NOON, LATER]).verdict(LATER), wrong);
        assert_eq!(compared(3, true, &[NOON, LATER]).verdict(LATER), ClockVerdict::Right);
        assert_eq!(compared(1, true, &[]).verdict(LATER), ClockVerdict::Right);
        assert_eq!(compared(3, true, &[NOON]).verdict(LATER), ClockVerdict::Undecided);
        assert_eq!(compared(3, true, &[NOON, 0]).verdict(LATER), ClockVerdict::Undecided);
        assert_eq!(compared(5, true, &[NOON, NOON]).verdict(LATER), ClockVerdict::Undecided);
    }

    #[tokio::test(start_paused = true)]
    async fn old_clock_readings_advance_with_the_monotonic_clock() {
        let comparison = compared(3, true, &[NOON, NOON]);
        tokio::time::sleep(Duration::from_millis(LATER - NOON)).await;
        assert_eq!(comparison.verdict(LATER), ClockVerdict::Right);
        assert_eq!(
            comparison.verdict(NOON),
            ClockVerdict::Wrong("n0".parse().unwrap(), LATER)
        );
    }
}
