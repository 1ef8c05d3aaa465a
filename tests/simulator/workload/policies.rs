//! Draws the policies of a mailbox and of a failing tree. Half of them are the defaults of an edition.
//!
//! The defaults stand here as the manual states them, so a wrong default in Pando fails a check.

use std::time::Duration;

use crate::parts::{BYSTANDER, FRAGILE, SIBLING, TASK_WORKER, TASKS};
use crate::random::Random;

/// The mailbox of the tasks, and the abilities of its workers.
#[derive(Debug, Clone)]
pub struct MailPolicy {
    edition: u8,
    /// The keys of the mailbox that the spec states.
    keys: Vec<String>,
    pub max_attempts: u32,
    pub max_crashes: u32,
    pub max_node_losses: u32,
    pub retry_delay_ms: u64,
    pub timeout_ms: u64,
    pub finish_ms: u64,
    /// The milliseconds of the faults from which the next task is a long one, and the operator stops the workers.
    pub planned_stop_at: Option<u64>,
    /// Whether the operator has deployed a new version, which ends the retry delays.
    pub has_new_version: bool,
    pub workers: usize,
    /// How many messages a worker handles at once. With 0, it handles one and sends no `started` line.
    concurrency: u32,
    pub hangs: HangHandling,
    pub keeps_results: bool,
    pub gives_notices: bool,
    needs_database: bool,
    pub sleep: Option<SleepPolicy>,
    /// The time between two deliveries, if the mailbox has a rate.
    pub interval: Option<Duration>,
}

/// The key `sleep`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SleepPolicy {
    pub after_ms: u64,
    pub keep: usize,
}

impl SleepPolicy {
    const DEFAULT: Self = Self {
        after_ms: 60_000,
        keep: 0,
    };

    fn key(self) -> String {
        if self == Self::DEFAULT {
            return "\nsleep = {}".into();
        }
        format!("\nsleep = {{ after = '{}ms', keep = {} }}", self.after_ms, self.keep)
    }
}

/// What a worker's `ready` line says about its hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HangHandling {
    /// It cannot end a handler, so it is killed at once.
    Killed,
    /// It ends the handler, and lives on.
    Cancelled,
    /// It ends the handler, and is killed after its other messages.
    Reported,
}

impl HangHandling {
    pub const ALL: [Self; 3] = [Self::Killed, Self::Cancelled, Self::Reported];
}

impl MailPolicy {
    pub fn draw(random: &mut Random) -> Self {
        let edition = random.pick(&[1, 2, 3, 4]);
        let is_first = edition == 1;
        let mut policy = Self {
            edition,
            keys: Vec::new(),
            max_attempts: if is_first { 3 } else { 100 },
            max_crashes: if is_first { u32::MAX } else { 3 },
            max_node_losses: if is_first { 2 } else { 5 },
            retry_delay_ms: if is_first { 0 } else { 1_000 },
            timeout_ms: 30_000,
            finish_ms: if edition == 4 { 600_000 } else { 0 },
            planned_stop_at: None,
            has_new_version: false,
            workers: random.pick(&[1, 2, 2, 3]),
            concurrency: random.pick(&[0, 1, 1, 4]),
            hangs: match random.within(0..100) {
                0..30 => HangHandling::Cancelled,
                30..60 => HangHandling::Reported,
                _ => HangHandling::Killed,
            },
            keeps_results: random.percent(40),
            gives_notices: random.percent(40),
            needs_database: random.percent(50),
            sleep: None,
            interval: None,
        };
        if random.percent(50) {
            policy.draw_limits(random);
        }
        // The default leaves time for only one hang.
        if random.percent(if policy.keys.is_empty() { 40 } else { 100 }) {
            policy.timeout_ms = 1_500;
            policy
                .keys
                .push(format!("handling_timeout = '{}ms'", policy.timeout_ms));
        }
        if policy.keeps_results {
            policy.keys.push("keep_results = '1h'".into());
        }
        if policy.gives_notices {
            policy.keys.push(format!("on_dead_letter = '{TASKS}'"));
        }
        policy
    }

    fn draw_limits(&mut self, random: &mut Random) {
        self.max_attempts = random.pick(&[1, 2, 3, 4]);
        self.max_crashes = random.pick(&[1, 2, 2, 3]).min(self.max_attempts);
        self.max_node_losses = random.pick(&[2, 3]);
        self.retry_delay_ms = random.pick(&[0, 50, 400]);
        // Sick workers get one last attempt per minute, which would only make the run long.
        self.needs_database &= self.max_crashes > 1;
        self.keys = vec![
            format!("max_attempts = {}", self.max_attempts),
            format!("max_crashes = {}", self.max_crashes),
            format!("max_node_losses = {}", self.max_node_losses),
            format!("retry_delay = '{}ms'", self.retry_delay_ms),
            format!("prefetch = {}", random.pick(&[1, 4, 16])),
        ];
    }

    /// Adds a planned stop. The shortest time is too short for a long task.
    pub fn draw_finishing(&mut self, random: &mut Random, end: u64) {
        self.planned_stop_at = Some(random.within(0..end * 2 / 3));
        if self.edition < 4 || random.percent(30) {
            self.finish_ms = random.pick(&[700, 5_000, 600_000]);
            self.keys.push(format!("finish_within = '{}ms'", self.finish_ms));
        }
    }

    /// Lets the workers sleep. With the shortest time, they do so between two tasks.
    pub fn draw_sleep(&mut self, random: &mut Random) {
        let drawn = SleepPolicy {
            after_ms: random.pick(&[100, 100, 1_000, 3_000]),
            keep: random.pick(&[0, 0, 1]),
        };
        self.sleep = Some(if random.percent(25) {
            SleepPolicy::DEFAULT
        } else {
            drawn
        });
        self.workers += random.pick(&[0, 2]);
    }

    /// Adds a rate. The lowest is little more than that of the new tasks.
    pub fn draw_rate(&mut self, random: &mut Random) {
        let (rate, interval_ms) = random.pick(&[("240/m", 250), ("10/s", 100), ("200/s", 5)]);
        self.interval = Some(Duration::from_millis(interval_ms));
        self.keys.push(format!("rate = '{rate}'"));
    }

    /// The shortest wait after the reported failure of this attempt.
    pub fn delay_after(&self, attempt: u32) -> u64 {
        self.retry_delay_ms << (attempt - 1).min(6)
    }

    pub fn spec(&self) -> String {
        format!(
            "edition = {}\nname = 'tasks'\n[[children]]\nid = 'worker'\n\
             command = ['{TASK_WORKER}', '{}', '{}', '{}', '{}']\ncount = {}\nmax_node_losses = 'unlimited'\n\
             mailbox = {{ {} }}{}",
            self.edition,
            self.timeout_ms,
            self.concurrency,
            self.hangs as u8,
            u8::from(self.needs_database),
            self.workers,
            self.keys.join(", "),
            self.sleep.map(SleepPolicy::key).unwrap_or_default()
        )
    }
}

/// A tree with one child that ends while the database is away, and one that does not.
#[derive(Debug, Clone)]
pub struct BudgetPolicy {
    edition: u8,
    /// The number of the way in which the child ends.
    ending: u8,
    /// Whether the child has a supervisor of its own below the root.
    pub is_nested: bool,
    /// The written `max_restarts` of each supervisor.
    max_restarts: Option<usize>,
    when_spent: Option<&'static str>,
    /// The written `recover.base`.
    pause_ms: Option<u64>,
}

impl BudgetPolicy {
    pub const ROOT: &str = "/failing";
    const BRANCH: &str = "/failing/branch";

    pub fn draw(random: &mut Random) -> Self {
        let mut policy = Self {
            edition: random.pick(&[1, 2, 3, 4]),
            ending: random.pick(&[0, 1, 1, 2]),
            is_nested: random.percent(40),
            max_restarts: None,
            when_spent: None,
            pause_ms: None,
        };
        if random.percent(50) {
            policy.max_restarts = random.pick(&[None, Some(0), Some(1), Some(3)]);
            policy.when_spent = random.pick(&[None, Some("hold"), Some("escalate")]);
            policy.pause_ms = random.pick(&[None, Some(1_000)]);
        }
        policy
    }

    /// How many restarts each budget allows.
    pub fn restarts(&self) -> usize {
        self.max_restarts.unwrap_or(5)
    }

    /// For how long a crash counts.
    pub fn within_ms(&self) -> u64 {
        if self.max_restarts.is_some() { 3_600_000 } else { 10_000 }
    }

    /// The first pause of a failed member, if it recovers.
    pub fn first_pause_ms(&self) -> Option<u64> {
        self.pause_ms.or(match self.edition {
            3 => Some(5_000),
            4 => Some(1_000),
            _ => None,
        })
    }

    pub fn longest_pause_ms(&self) -> u64 {
        if self.edition == 4 { 10_000 } else { 60_000 }
    }

    /// Whether each try of the failed child ends with its first crash. An exit with 0 does not end a try.
    pub fn has_one_start(&self) -> bool {
        self.edition == 4 && self.ending != 0 && self.victim() == self.child()
    }

    pub fn child(&self) -> &'static str {
        if self.is_nested {
            "/failing/branch/app"
        } else {
            "/failing/app"
        }
    }

    pub fn parent(&self) -> &'static str {
        if self.is_nested { Self::BRANCH } else { Self::ROOT }
    }

    /// The member that fails once the budgets are spent.
    pub fn victim(&self) -> &'static str {
        match self.when_spent {
            Some("hold") => self.child(),
            None if self.edition >= 3 && self.is_nested => Self::BRANCH,
            None if self.edition >= 3 => self.child(),
            _ => Self::ROOT,
        }
    }

    /// The program of the other child. Only a sibling may be stopped for the failure.
    pub fn other_program(&self) -> &'static str {
        if self.victim() == Self::ROOT {
            SIBLING
        } else {
            BYSTANDER
        }
    }

    pub fn spec(&self) -> String {
        let intensity = self
            .max_restarts
            .map(|most| format!("intensity = {{ max_restarts = {most}, within = '1h' }}\n"))
            .unwrap_or_default();
        let mut text = format!("edition = {}\nname = 'failing'\n{intensity}", self.edition);
        if let Some(value) = self.when_spent {
            text += &format!("when_spent = '{value}'\n");
        }
        if let Some(pause) = self.pause_ms {
            text += &format!("recover.base = '{pause}ms'\n");
        }
        let losses = "max_node_losses = 'unlimited'";
        let other = self.other_program();
        text += &format!("[[children]]\nid = 'other'\ncommand = ['{other}']\n{losses}\n[[children]]\n");
        if self.is_nested {
            text += &format!("id = 'branch'\n{intensity}[[children.children]]\n");
        }
        text + &format!("id = 'app'\ncommand = ['{FRAGILE}', '{}']\n{losses}", self.ending)
    }
}
