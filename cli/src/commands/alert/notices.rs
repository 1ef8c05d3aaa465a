//! Decides when a problem is announced, and when its end is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pando_protocol::problem::{NO_LEADER, Problem, TOO_MANY};
use serde::Serialize;
use tokio::time::Instant;

use crate::human;

/// A problem has ended if it was not listed for this long, or for `--after` if that is shorter. A new leader needs some
/// seconds to notice what the last one knew.
const ENDED_AFTER: Duration = Duration::from_secs(15);

/// What a call says about its problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeState {
    Open,
    Ended,
}

/// The problems that this process has seen, and those that an earlier one has left open.
pub struct Announcer {
    after: Duration,
    repeat: Option<Duration>,
    ended_after: Duration,
    watched: BTreeMap<String, Watched>,
    has_seen_list: bool,
}

#[derive(Default)]
struct Watched {
    /// Since when the problem has been listed with news.
    unannounced_since: Option<Instant>,
    missing_since: Option<Instant>,
    /// The problem as it was announced last.
    announced: Option<Problem>,
    /// When this process has announced it last. The call of an earlier process does not count, because it may have failed.
    announced_at: Option<Instant>,
}

impl Announcer {
    pub fn new(after: Duration, repeat: Option<Duration>) -> Self {
        Self {
            after,
            repeat,
            ended_after: ENDED_AFTER.min(after),
            watched: BTreeMap::new(),
            has_seen_list: false,
        }
    }

    /// Takes the problems that an earlier process has announced, so that their ends are announced too.
    pub fn inherit(&mut self, problems: Vec<Problem>) {
        for problem in problems {
            let watched = self.watched.entry(problem.id.clone()).or_default();
            watched.announced.get_or_insert(problem);
        }
    }

    /// Lets the next review announce ends at once, because the process that follows this one may not know them.
    pub fn hurry(&mut self) {
        self.ended_after = Duration::ZERO;
    }

    /// Takes the present list, and returns the calls that are due. `wall` is in milliseconds since the Unix epoch.
    pub fn review(&mut self, mut problems: Vec<Problem>, now: Instant, wall: u64) -> Vec<(NoticeState, Problem)> {
        let severity_of = |kind| {
            problems
                .iter()
                .find(|problem| problem.kind == kind)
                .map(|problem| problem.severity)
        };
        let has_leader = severity_of(NO_LEADER).is_none();
        let cut_from = severity_of(TOO_MANY);
        // Without a leader, the rest of the list may be long past.
        problems.retain(|problem| has_leader || problem.kind == NO_LEADER);
        // An earlier process may have announced the problems of the first list, so their ends must not get lost.
        let is_first = has_leader && !std::mem::replace(&mut self.has_seen_list, true);
        let affected = BTreeSet::from_iter(problems.iter().flat_map(|problem| problem.affects.clone()));
        let mut missing = std::mem::take(&mut self.watched);
        let mut calls = Vec::new();
        for problem in problems {
            let watched = self
                .watched
                .entry(problem.id.clone())
                .or_insert(missing.remove(&problem.id).unwrap_or_default());
            let is_old = is_first && Duration::from_millis(wall.saturating_sub(problem.since)) >= self.after;
            let after = if is_old { Duration::ZERO } else { self.after };
            if watched.is_due(&problem, now, after) || watched.needs_reminder(now, self.repeat) {
                watched.unannounced_since = None;
                watched.announced = Some(problem.clone());
                watched.announced_at = Some(now);
                calls.push((NoticeState::Open, problem));
            }
        }
        for (id, mut watched) in missing {
            let is_left_out = cut_from
                .zip(watched.announced.as_ref())
                .is_some_and(|(cut_from, problem)| problem.severity >= cut_from && problem.path().is_some());
            let is_included = watched
                .announced
                .as_ref()
                .is_some_and(|problem| is_affected(&problem.subject, &affected));
            if is_included {
                watched.missing_since = None;
            } else if has_leader && !is_left_out {
                let missing_for = now - *watched.missing_since.get_or_insert(now);
                // After a restart, the cluster needs some time to find an inherited problem again.
                let ended_after = if watched.announced_at.is_some() {
                    self.ended_after
                } else {
                    self.after
                };
                if watched.announced.is_none() || missing_for >= ended_after {
                    let end = wall.saturating_sub(missing_for.as_millis() as u64);
                    let is_inherited = watched.announced_at.is_none();
                    calls.extend(
                        watched
                            .announced
                            .map(|problem| (NoticeState::Ended, ended(problem, end, is_inherited))),
                    );
                    continue;
                }
            }
            self.watched.insert(id, watched);
        }
        calls
    }
}

/// The problem for the call about its end. Its cause and its action are past, so only its subject and duration are told.
/// An inherited problem may have ended at any time before `end`.
fn ended(mut problem: Problem, end: u64, is_inherited: bool) -> Problem {
    let Problem {
        subject, kind, since, ..
    } = &problem;
    let lasted = human::duration(Duration::from_millis(end.saturating_sub(*since)));
    let bound = if is_inherited { "at most " } else { "" };
    let sentence = format!("{subject} had the problem {kind} for {bound}{lasted}");
    problem.stderr.clear();
    problem.affects.clear();
    problem.because(sentence).advising("")
}

/// Whether a listed problem affects this subject, a supervisor above it, or one of its workers. An earlier problem of
/// the subject may then only have become a part of that one.
fn is_affected(subject: &str, affected: &BTreeSet<String>) -> bool {
    let mut upwards = std::iter::successors(Some(subject), |path| Some(path.rsplit_once('/')?.0));
    let prefix = format!("{subject}/");
    let mut below = affected
        .range(prefix.clone()..)
        .map_while(|path| path.strip_prefix(&prefix));
    upwards.any(|path| affected.contains(path)) || below.any(|name| name.parse::<u32>().is_ok())
}

impl Watched {
    /// An open problem is announced again if it has had another kind or severity for as long as a new problem would need.
    /// If it has become milder, that takes twice as long, because it is probably about to end.
    fn is_due(&mut self, problem: &Problem, now: Instant, after: Duration) -> bool {
        let is_known = self
            .announced
            .as_ref()
            .is_some_and(|told| (told.severity, &told.kind) == (problem.severity, &problem.kind));
        let is_milder = self
            .announced
            .as_ref()
            .is_some_and(|told| told.severity < problem.severity);
        self.missing_since = None;
        if is_known && self.announced_at.is_some() {
            self.unannounced_since = None;
            return false;
        }
        let needed = if is_milder { after * 2 } else { after };
        now - *self.unannounced_since.get_or_insert(now) >= needed
    }

    fn needs_reminder(&self, now: Instant, repeat: Option<Duration>) -> bool {
        self.announced_at
            .zip(repeat)
            .is_some_and(|(at, repeat)| now - at >= repeat)
    }
}

#[cfg(test)]
mod tests {
    use pando_protocol::problem::Severity;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn problem(kind: &str) -> Problem {
        match kind {
            NO_LEADER | TOO_MANY => Problem::new(kind, "cluster", Severity::Critical, String::new()),
            "failed" => Problem::new(kind, "/t/a", Severity::Critical, String::new()).in_family("member"),
            "tree_failed" | "other_failed" | "worker_failed" => {
                let subject = match kind {
                    "tree_failed" => "/t",
                    "worker_failed" => "/t/a/1",
                    _ => "/t/aa",
                };
                let mut problem = Problem::new(kind, subject, Severity::Critical, String::new());
                problem.affects = vec![subject.into()];
                problem
            }
            _ => Problem::new(kind, "/t/a", Severity::Warning, String::new()).in_family("member"),
        }
    }

    fn play(steps: &[(u64, &str, &str)]) {
        play_with(Announcer::new(MINUTE, None), steps);
    }

    /// Each step has a second, the kinds that are listed then, and the calls that must follow.
    fn play_with(mut announcer: Announcer, steps: &[(u64, &str, &str)]) {
        let start = Instant::now();
        for (second, kinds, expected) in steps {
            let listed = kinds.split_whitespace().map(problem).collect();
            let calls = announcer.review(listed, start + Duration::from_secs(*second), second * 1_000);
            let calls = Vec::from_iter(
                calls
                    .iter()
                    .map(|(state, problem)| format!("{state:?} {}", problem.kind)),
            );
            assert_eq!(calls.join(", "), *expected, "at {second} s");
        }
    }

    #[test]
    fn the_problem_of_a_pool_stays_open_while_one_of_its_workers_has_failed() {
        play(&[
            (0, "failed", ""),
            (60, "failed", "Open failed"),
            (61, "worker_failed", ""),
            (110, "worker_failed", ""),
            (111, "", ""),
            (200, "", "Ended failed"),
        ]);
    }

    #[test]
    fn a_problem_is_announced_once_after_a_minute_and_a_short_one_never() {
        play(&[
            (0, "waiting", ""),
            (50, "", ""),
            (70, "waiting", ""),
            (129, "waiting", ""),
            (130, "waiting", "Open waiting"),
        ]);
        play(&[
            (60, "failed", "Open failed"),
            (70, "", ""),
            (80, "failed", ""),
            (200, "failed", ""),
            (210, "", ""),
            (225, "", "Ended failed"),
            (400, "", ""),
        ]);
    }

    #[test]
    fn the_notice_that_a_problem_has_ended_gives_its_path_and_duration_but_no_advice() {
        let mut announcer = Announcer::new(MINUTE, None);
        let start = Instant::now();
        let mut review = |second, listed| announcer.review(listed, start + Duration::from_secs(second), second * 1_000);
        let open = problem("failed").because("try 4 starts in 21.9 s").advising("wait");
        review(60, vec![open.began(Some(0))]);
        review(90, Vec::new());
        let (_, end) = review(105, Vec::new()).remove(0);
        let lasted = human::duration(Duration::from_secs(90));
        assert_eq!(end.cause, format!("/t/a had the problem failed for {lasted}"));
        assert_eq!(end.action, "");
    }

    #[test]
    fn a_problem_that_gets_worse_is_announced_again_and_ends_once() {
        play(&[
            (60, "waiting", "Open waiting"),
            (70, "failed", ""),
            (130, "failed", "Open failed"),
            (140, "restarted", ""),
            (150, "", ""),
            (165, "", "Ended failed"),
        ]);
    }

    #[test]
    fn a_problem_is_not_announced_as_ended_while_its_whole_tree_has_failed() {
        play(&[
            (60, "failed", "Open failed"),
            (70, "", ""),
            (80, "tree_failed", ""),
            (140, "tree_failed", "Open tree_failed"),
            (900, "tree_failed", ""),
            (910, "", ""),
            (925, "", "Ended failed, Ended tree_failed"),
        ]);
        play(&[
            (60, "failed", "Open failed"),
            (70, "other_failed", ""),
            (85, "other_failed", "Ended failed"),
        ]);
    }

    #[test]
    fn an_open_problem_is_repeated_only_on_request_and_only_while_it_is_listed() {
        play(&[(60, "failed", "Open failed"), (1_000_000, "failed", "")]);
        let steps = [
            (60, "failed", "Open failed"),
            (659, "failed", ""),
            (660, "failed", "Open failed"),
            (1_259, "failed", ""),
            (1_260, "", ""),
            (1_275, "", "Ended failed"),
            (2_000, "", ""),
        ];
        play_with(Announcer::new(MINUTE, Some(10 * MINUTE)), &steps);
    }

    #[test]
    fn a_problem_announced_by_an_earlier_process_ends_after_a_minute_of_absence_or_is_announced_again() {
        let heir = || {
            let mut announcer = Announcer::new(MINUTE, None);
            announcer.inherit(vec![problem("failed")]);
            announcer
        };
        play_with(
            heir(),
            &[
                (0, "no_leader", ""),
                (50, "", ""),
                (109, "", ""),
                (110, "", "Ended failed"),
                (200, "", ""),
            ],
        );
        play_with(
            heir(),
            &[(0, "", ""), (40, "failed", ""), (100, "failed", "Open failed")],
        );
        play_with(heir(), &[(0, "failed", ""), (10, "", ""), (70, "", "Ended failed")]);
    }

    #[test]
    fn a_problem_list_that_is_truncated_or_has_no_leader_ends_no_problem_and_announces_no_old_one() {
        play(&[
            (60, "failed", "Open failed"),
            (70, "no_leader", ""),
            (130, "no_leader", "Open no_leader"),
        ]);
        play(&[
            (60, "failed", "Open failed"),
            (70, "too_many_problems", ""),
            (100, "too_many_problems", ""),
        ]);
        play(&[(100, "no_leader failed", ""), (110, "", ""), (300, "", "")]);
    }
}
