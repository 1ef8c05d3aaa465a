//! Draws the schedule of a run from its seed: the shape of the cluster and the list of faults.

mod aimed;

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;

use crate::damage::HARMS;
use crate::parts::{self, Part};
use crate::random::Random;
use crate::triggers::Trigger;

/// The latest end of a written fault, in milliseconds.
const LATEST_END_MS: u64 = 600_000;

/// The duration of a fault that never heals. It is written as `forever`.
pub const FOREVER: u64 = u64::MAX / 2;

/// The longest fsync of a disk without a fault.
pub const SLOWEST_HEALTHY_SYNC_MS: u64 = 8;

/// With `--network wan`, leases and elections take this many times as long.
pub const WAN_SCALE: u64 = 10;

/// A log of this size makes voters take and send snapshots.
pub const SMALL_LOG_BYTES: u64 = 2 << 10;

/// The rules with which a cluster may begin its upgrade.
const RELEASED_RULES: [u32; 1] = [pando_protocol::added::OLDEST_LIVE_RULES];

/// The shape of a cluster. The voters come first, and then the agents. The last agent may be made a voter.
#[derive(Debug, Clone)]
pub struct Setup {
    /// Whether the seed also draws agents, long faults and optional parts.
    pub is_varied: bool,
    pub parts: BTreeSet<Part>,
    pub voters: usize,
    pub machines: Vec<Hardware>,
    /// The rules that the nodes know at first. Each gets the newest rules with its next start.
    pub first_rules: u32,
    /// A small log makes voters take and send snapshots.
    pub log_bytes: u64,
    /// How long a worker of the pool with `"continue"` takes to become ready.
    pub web_start_ms: u64,
}

/// How one machine differs from the others, within what the manual assumes.
#[derive(Debug, Clone, Copy)]
pub struct Hardware {
    /// How much too fast its clock is, in millionths.
    pub drift: i64,
    /// How late its guard wakes up for a deadline.
    pub guard_late_ms: u64,
    /// How long SIGKILL takes.
    pub kill_ms: u64,
    pub sync_ms: u64,
}

impl Setup {
    /// If `parts` is empty, the seed chooses them.
    pub fn of(seed: u64, is_plain: bool, parts: &[Part]) -> Self {
        let mut random = Random::new(seed, 2);
        let voters = random.pick(&[3, 3, 3, 5]);
        let machines = (0..=voters).map(|_| Hardware::draw(&mut random)).collect();
        let begins_older = random.percent(20);
        let log_bytes = random.pick(&[SMALL_LOG_BYTES, 64 << 20]);
        let first_rules = if begins_older {
            random.pick(&RELEASED_RULES)
        } else {
            pando_supervision::RULES
        };
        // Released rules break the promises that only varied runs check.
        let is_only_an_upgrade = begins_older && parts.is_empty();
        let is_varied = !is_plain && !is_only_an_upgrade;
        let mut setup = Self {
            is_varied,
            parts: BTreeSet::new(),
            voters,
            machines,
            first_rules,
            log_bytes,
            web_start_ms: 0,
        };
        if is_varied {
            let further_agents = random.pick(&[0, 0, 0, 1, 1, 2, 4, 9]);
            setup
                .machines
                .extend((0..further_agents).map(|_| Hardware::draw(&mut random)));
            setup.web_start_ms = random.pick(&[0, 500, 4_000, 4_000]);
            setup.first_rules = pando_supervision::RULES;
            setup.parts = if parts.is_empty() {
                parts::draw(seed)
            } else {
                parts.iter().copied().collect()
            };
        }
        setup
    }

    pub fn has(&self, part: Part) -> bool {
        self.parts.contains(&part)
    }

    /// How many times as long leases and elections take as with `--network lan`.
    pub fn scale(&self) -> u64 {
        if self.has(Part::Wan) { WAN_SCALE } else { 1 }
    }

    fn has_disaster(&self) -> bool {
        [Part::Restore, Part::Rollback, Part::Twin]
            .into_iter()
            .any(|part| self.has(part))
    }
}

impl Hardware {
    fn draw(random: &mut Random) -> Self {
        Self {
            drift: random.within(0..1_001) as i64 - 500,
            guard_late_ms: random.pick(&[0, 0, 20, 95]),
            kill_ms: random.pick(&[1, 5, 35]),
            sync_ms: random.pick(&[1, 2, SLOWEST_HEALTHY_SYNC_MS]),
        }
    }
}

/// The kinds of faults. `value` is the number in a [`Fault`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// SIGKILL to the node process. Its guard lives on.
    Kill,
    /// SIGKILL to the guard.
    KillGuard,
    /// The machine loses power, and with it all unsynced writes.
    Power,
    /// The machine comes back with an empty data folder.
    Wipe,
    /// SIGTERM to the node process.
    Shutdown,
    /// SIGSTOP to the node process.
    Pause,
    /// SIGSTOP to the guard. It continues if its node stops running, because Pando promises nothing if both hang.
    PauseGuard,
    /// The whole machine sleeps. Only its boot clock and its wall clock go on.
    Suspend,
    /// The machine reaches nobody.
    Isolate,
    /// The machine and machine number `value` do not reach each other.
    Cut,
    /// The machine's packets do not reach machine number `value`.
    OneWay,
    /// The machine loses, repeats and reorders `value` percent of its packets.
    Loss,
    /// The machine sends `value` Mbit/s.
    Thin,
    /// Each fsync takes `value` milliseconds.
    SlowDisk,
    /// No write ends.
    Freeze,
    /// The wall clock is `value` seconds ahead.
    ClockJump,
    /// A client sends a message of `value` kilobytes.
    Large,
    /// An operator makes the machine the leader.
    Transfer,
    /// An operator drains the machine.
    Drain,
    /// An operator makes the agent a voter, and removes it again at the end.
    Promote,
    /// An operator deploys a new version of the servers, with `value` - 1 spare workers.
    Update,
    /// An operator restarts the pool of servers.
    Restart,
    /// An operator moves the servers off the machine, as before its upgrade.
    Move,
    /// The machine reaches nobody for `value` milliseconds, then everybody for as long, and so on.
    Flap,
    /// The node process gets a processor only once in `value` milliseconds.
    Starve,
    /// Each write stops halfway, for lack of room.
    FullDisk,
    /// The node is upgraded in place, and its new program takes `value` milliseconds to start.
    Handover,
    /// The machine loses power, and its files get the harm with the number `value`. `damage.rs` lists them.
    Damage,
}

const KINDS: [(FaultKind, &str); 28] = [
    (FaultKind::Kill, "kill"),
    (FaultKind::KillGuard, "kill-guard"),
    (FaultKind::Power, "power"),
    (FaultKind::Wipe, "wipe"),
    (FaultKind::Shutdown, "shutdown"),
    (FaultKind::Pause, "pause"),
    (FaultKind::PauseGuard, "pause-guard"),
    (FaultKind::Suspend, "suspend"),
    (FaultKind::Isolate, "isolate"),
    (FaultKind::Cut, "cut"),
    (FaultKind::OneWay, "one-way"),
    (FaultKind::Loss, "loss"),
    (FaultKind::Thin, "thin"),
    (FaultKind::SlowDisk, "slow-disk"),
    (FaultKind::Freeze, "freeze"),
    (FaultKind::ClockJump, "clock-jump"),
    (FaultKind::Large, "large"),
    (FaultKind::Transfer, "transfer"),
    (FaultKind::Drain, "drain"),
    (FaultKind::Promote, "promote"),
    (FaultKind::Update, "update"),
    (FaultKind::Restart, "restart"),
    (FaultKind::Move, "move"),
    (FaultKind::Flap, "flap"),
    (FaultKind::Starve, "starve"),
    (FaultKind::FullDisk, "full-disk"),
    (FaultKind::Handover, "handover"),
    (FaultKind::Damage, "damage"),
];

/// The machines that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Machine(usize),
    /// The machine that leads when the fault begins, or that led last.
    Leader,
    All,
    /// The machine of the event at which the fault begins.
    There,
}

/// One fault, written as `AT+LASTS:KIND:TARGET:VALUE`. Times are milliseconds after the cluster first became ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    pub at: u64,
    /// The event for which it waits from `at` on, and the delay after that. It is written as `AT@EVENT,DELAY`.
    pub after: Option<(Trigger, u64)>,
    pub lasts: u64,
    pub kind: FaultKind,
    pub target: Target,
    pub value: u64,
}

/// Draws the faults of a seed. If `only` is empty, the seed chooses the kinds.
pub fn draw(seed: u64, setup: &Setup, seconds: u64, only: &[FaultKind]) -> Vec<Fault> {
    if !setup.is_varied || !only.is_empty() {
        return draw_timed(seed, setup, seconds, only);
    }
    let end = seconds * 1_000;
    let mut faults = aimed::draw_long(seed, setup, end).unwrap_or_else(|| {
        let mut faults = draw_timed(seed, setup, seconds, only);
        faults.extend(aimed::draw_triggered(seed, setup, end, &faults));
        faults.extend(aimed::draw_last(seed, setup, end));
        faults
    });
    faults.sort_by_key(|fault| fault.at);
    faults
}

/// Draws faults at random times. All but one end within `seconds`.
fn draw_timed(seed: u64, setup: &Setup, seconds: u64, only: &[FaultKind]) -> Vec<Fault> {
    use FaultKind::*;
    let mut random = Random::new(seed, 3);
    let machines = setup.machines.len() as u64;
    let end = seconds * 1_000;
    let scale = setup.scale();
    // Each seed uses only some kinds, so that rare combinations come up often.
    let known = KINDS
        .iter()
        .map(|(kind, _)| *kind)
        .filter(|kind| setup.is_varied || !matches!(kind, Flap | Starve));
    let mut kinds: Vec<FaultKind> = known
        .filter(|kind| !matches!(kind, FullDisk | Handover | Damage) && random.percent(30))
        .collect();
    kinds.push(random.pick(&[Kill, Power, Isolate, Pause]));
    let kinds = if only.is_empty() { &kinds } else { only };
    let mut faults: Vec<Fault> = Vec::new();
    // The promises about requests hold only after some quiet seconds, so varied runs have fewer and longer faults.
    let seconds_per_fault = if setup.is_varied { 6 } else { 2 };
    for _ in 0..random.within(2..3 + seconds / seconds_per_fault) {
        let kind = random.pick(kinds);
        // A second change of the members could rightly leave the cluster without a majority for good.
        if matches!(kind, Wipe | Promote | Damage)
            && faults.iter().any(|fault| matches!(fault.kind, Wipe | Promote | Damage))
        {
            continue;
        }
        let is_lasting = matches!(kind, Thin | SlowDisk | Loss) && random.percent(60);
        let at = if is_lasting { 0 } else { random.within(0..end * 3 / 4) };
        // A fault may end before an election, before the lease, around the end of the lease, or long after it.
        let (shortest, longest) = random.pick(&[(1, 300), (300, 1_700), (1_700, 3_000), (3_000, 6_000)]);
        let lasts = if is_lasting {
            end
        } else {
            (random.within(shortest..longest) * scale).min(end - at)
        };
        let lasts = if setup.is_varied && random.percent(30) {
            end - at
        } else {
            lasts
        };
        let may_hit_all = matches!(
            kind,
            Kill | Power | Shutdown | Isolate | Thin | SlowDisk | Freeze | FullDisk
        );
        let target = match random.within(0..10) {
            _ if may_hit_all && is_lasting => Target::All,
            0 if may_hit_all => Target::All,
            1..=3 if kind != Transfer => Target::Leader,
            _ => Target::Machine(random.within(0..machines) as usize),
        };
        let value = kind.draw_value(&mut random, machines);
        faults.push(Fault {
            at,
            after: None,
            lasts,
            kind,
            target,
            value,
        });
        if kind == Thin {
            faults.push(Fault {
                at: at + lasts / 8,
                after: None,
                lasts: 1,
                kind: Large,
                target,
                value: 1_000,
            });
        }
    }
    // A change of the members or a disaster needs all machines.
    let needs_all = setup.has_disaster() || faults.iter().any(|fault| matches!(fault.kind, Wipe | Promote | Damage));
    if setup.is_varied && only.is_empty() && !needs_all && random.percent(40) {
        let kind = random.pick(&[
            Power, Kill, Pause, Isolate, Cut, OneWay, Flap, Starve, SlowDisk, Freeze, Freeze,
        ]);
        let target = random.pick(&[
            Target::Leader,
            Target::Machine(0),
            Target::Machine(machines as usize - 1),
        ]);
        let at = random.within(0..end * 3 / 4);
        let value = kind.draw_value(&mut random, machines);
        faults.push(Fault {
            at,
            after: None,
            lasts: FOREVER,
            kind,
            target,
            value,
        });
    }
    // A full disk comes on top of the other faults, because it matters most during their elections and restarts.
    if setup.is_varied && only.is_empty() && random.percent(25) {
        let machine = Target::Machine(random.within(0..machines) as usize);
        let target = random.pick(&[Target::Leader, Target::Leader, machine, machine, Target::All]);
        let at = random.within(0..end * 3 / 4);
        faults.push(Fault {
            at,
            after: None,
            lasts: random.within(1..end - at),
            kind: FullDisk,
            target,
            value: 0,
        });
    }
    // Handovers come on top too. Each begins near another fault, and mostly on the same machine.
    for _ in 0..if setup.is_varied && only.is_empty() {
        random.pick(&[0, 0, 0, 1, 3])
    } else {
        0
    } {
        let other = random.pick(&faults);
        let machine = Target::Machine(random.within(0..machines) as usize);
        let target = random.pick(&[other.target, other.target, Target::Leader, machine]);
        let at = (random.pick(&[other.at, other.at, other.last_change()]) + 200)
            .saturating_sub(random.within(0..1_200) * scale);
        faults.push(Fault {
            at,
            after: None,
            lasts: 1,
            kind: Handover,
            target,
            value: Handover.draw_value(&mut random, machines),
        });
    }
    // A damaged voter is replaced, which is a change of the members and needs all other voters in the end.
    let may_damage = faults
        .iter()
        .all(|fault| fault.heals() && !matches!(fault.kind, Wipe | Promote));
    if setup.is_varied && only.is_empty() && may_damage && random.percent(35) {
        faults.extend(draw_damage(&mut random, setup.voters, end));
    }
    faults.sort_by_key(|fault| fault.at);
    faults
}

/// Damages one voter. Half of the time, a minority has missed the last entries, and returns before the voters that have them.
fn draw_damage(random: &mut Random, voters: usize, end: u64) -> Vec<Fault> {
    let damaged = random.within(0..voters as u64) as usize;
    let at = random.within(end / 4..end * 3 / 4).max(1);
    let fault = |at: u64, lasts: u64, kind: FaultKind, place: usize, value: u64| Fault {
        at,
        after: None,
        lasts,
        kind,
        target: Target::Machine((damaged + place) % voters),
        value,
    };
    let harm = FaultKind::Damage.draw_value(random, voters as u64);
    let mut faults = vec![fault(at, random.within(1..200), FaultKind::Damage, 0, harm)];
    if random.percent(50) {
        let behind = at.min(4_000);
        for place in 1..voters {
            if place <= voters / 2 {
                faults.push(fault(at - behind, behind, FaultKind::Power, place, 0));
            } else {
                faults.push(fault(at, (end - at).min(3_000), FaultKind::Power, place, 0));
            }
        }
    }
    faults
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = KINDS
            .iter()
            .find(|(kind, _)| *kind == self.kind)
            .map_or("", |(_, name)| name);
        let target = match self.target {
            Target::Machine(index) => format!("n{}", index + 1),
            Target::Leader => "leader".into(),
            Target::All => "all".into(),
            Target::There => "there".into(),
        };
        let lasts = if self.heals() {
            self.lasts.to_string()
        } else {
            "forever".into()
        };
        write!(f, "{}", self.at)?;
        if let Some((trigger, delay)) = self.after {
            write!(f, "@{},{delay}", trigger.name())?;
        }
        write!(f, "+{lasts}:{kind}:{target}")?;
        if self.value > 0 {
            write!(f, ":{}", self.value)
        } else {
            Ok(())
        }
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let mut parts = text.split(':');
            let ((at, lasts), kind) = (parts.next()?.split_once('+')?, parts.next()?.parse().ok()?);
            let (at, after) = match at.split_once('@') {
                Some((at, event)) => (at, Some(parse_event(event)?)),
                None => (at, None),
            };
            let target = match parts.next()? {
                "leader" => Target::Leader,
                "all" => Target::All,
                "there" => Target::There,
                machine => Target::Machine(machine.strip_prefix('n')?.parse::<usize>().ok()?.checked_sub(1)?),
            };
            let value = parts.next().map_or(Some(0), |value| value.parse().ok())?;
            let lasts = if lasts == "forever" {
                FOREVER
            } else {
                lasts.parse().ok()?
            };
            let fault = Self {
                at: at.parse().ok()?,
                after,
                lasts,
                kind,
                target,
                value,
            };
            parts.next().is_none().then_some(fault)
        };
        let fault = parse().ok_or_else(|| {
            let events = Vec::from_iter(Trigger::value_variants().iter().map(|trigger| trigger.name())).join(", ");
            format!(
                "write a fault like 500+3000:slow-disk:n2:120 or 0@start,2+500:kill:there; {}; the events are {events}",
                all_kinds()
            )
        })?;
        match fault.kind.largest_value() {
            _ if fault.target == Target::There && fault.after.is_none() => {
                Err("the target `there` needs an event, as in 0@start+500:kill:there".into())
            }
            _ if fault.lasts == 0 || fault.last_change() > LATEST_END_MS => Err(format!(
                "a fault must last at least 1 ms, and end within {LATEST_END_MS} ms"
            )),
            0 if fault.value > 0 => Err("this kind takes no number: remove it".into()),
            most if most > 0 && !(1..=most).contains(&fault.value) => {
                Err(format!("this kind needs a number from 1 to {most} after its target"))
            }
            _ => Ok(fault),
        }
    }
}

/// Reads `EVENT` or `EVENT,DELAY`.
fn parse_event(text: &str) -> Option<(Trigger, u64)> {
    let (name, delay) = text.split_once(',').unwrap_or((text, "0"));
    let delay = delay.parse().ok().filter(|delay| *delay <= LATEST_END_MS)?;
    Some((Trigger::from_str(name, false).ok()?, delay))
}

impl Fault {
    /// The machine at the other end of the link that it breaks.
    pub fn other_end(&self) -> Option<usize> {
        matches!(self.kind, FaultKind::Cut | FaultKind::OneWay).then(|| self.value as usize - 1)
    }

    /// Whether the fault ever ends.
    pub fn heals(&self) -> bool {
        self.lasts != FOREVER
    }

    /// When the fault ends, or when it begins if it never heals.
    pub fn last_change(&self) -> u64 {
        if self.heals() {
            self.at.saturating_add(self.lasts)
        } else {
            self.at
        }
    }

    /// How many machines a cluster needs for this fault.
    pub fn needed_machines(&self) -> usize {
        let other = self.other_end().map_or(0, |index| index + 1);
        other.max(if let Target::Machine(index) = self.target {
            index + 1
        } else {
            0
        })
    }
}

impl FaultKind {
    /// Whether it harms its machine. The others are requests of clients and operators.
    pub fn is_harmful(self) -> bool {
        use FaultKind::*;
        !matches!(self, Large | Transfer | Drain | Promote | Update | Restart | Move)
    }

    fn draw_value(self, random: &mut Random, machines: u64) -> u64 {
        match self {
            Self::Cut | Self::OneWay => random.within(1..machines + 1),
            Self::Loss => random.pick(&[1, 3, 10]),
            Self::Thin => random.pick(&[10, 30, 100]),
            Self::SlowDisk => random.pick(&[40, 120, 250]),
            Self::ClockJump => random.pick(&[2, 7_200]),
            Self::Large => random.pick(&[200, 1_000]),
            Self::Update => random.pick(&[1, 2]),
            Self::Flap => random.pick(&[400, 2_500, 6_500]),
            Self::Handover => random.pick(&[1, 30, 30, 300, 300, 1_000, 5_000, 5_000, 65_000]),
            Self::Damage => random.within(1..HARMS.len() as u64 + 1),
            Self::Starve => random.pick(&[20, 100, 400]),
            _ => 0,
        }
    }

    /// This is 0 if the kind takes no number.
    fn largest_value(self) -> u64 {
        match self {
            Self::Cut | Self::OneWay | Self::Loss => 100,
            Self::Large => 1_000,
            Self::Update => 3,
            Self::Damage => HARMS.len() as u64,
            Self::Thin | Self::SlowDisk | Self::ClockJump | Self::Flap | Self::Starve | Self::Handover => 1_000_000,
            _ => 0,
        }
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        KINDS
            .iter()
            .find(|(_, name)| *name == text)
            .map(|(kind, _)| *kind)
            .ok_or_else(all_kinds)
    }
}

fn all_kinds() -> String {
    format!("the kinds are {}", KINDS.map(|(_, name)| name).join(", "))
}
