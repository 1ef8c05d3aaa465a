//! Judges the changes of a deploy that restart nothing. A tree stays whole even if such a change fails.

mod expectation;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use pando_protocol::ids::{Incarnation, NodeName, Path};
use pando_protocol::message::{Changed, Freshness};
use pando_protocol::spec::TreeSpec;
use pando_protocol::view::{State, TreeRow};
use tokio::time::{Instant, sleep};

use self::expectation::{Expectation, Progress, RunWatch, and_above, upwards, with_new_check};
use super::{WaitLimit, WaitProgress, look_briefly, until};
use crate::connection::{Connection, unconfirmed};
use crate::exit::Failure;
use crate::{output, stderr};

/// A silent node is asked this often if the deploy has changed nothing that it must confirm.
const TRIES: u32 = 3;
/// A question about a whole tree reaches only some nodes of a large cluster. This many others are asked at a time.
const NODES_AT_ONCE: usize = 16;
/// Each question makes the nodes measure their children, so this adds to the usual pause of a wait.
const EXTRA_PAUSE: Duration = Duration::from_millis(100);

/// For each process or pool, whether its readiness check has passed. An error says why not.
pub type CheckResults = BTreeMap<Path, Result<(), String>>;

/// What the nodes have said about the changes.
#[derive(Default)]
pub struct Confirmation {
    /// The results of the repeated readiness checks.
    pub checks: CheckResults,
    /// Whether the nodes needed more than one question, so that the tree may have changed meanwhile.
    pub has_waited: bool,
}

/// Waits until the children have reloaded their files, and until their changed readiness checks have a result.
///
/// It also ends if another spec replaces the one with this `fingerprint`.
pub async fn await_nodes(
    connection: &Connection,
    spec: &TreeSpec,
    fingerprint: Option<u64>,
    changed: &Changed,
    since: Instant,
    limit: WaitLimit,
) -> Result<Confirmation, Failure> {
    let root = Path::root(&spec.name);
    let mut watch = NodeWatch {
        expected: Expectation::of_all(spec, changed),
        runs: BTreeMap::new(),
        rounds: 0,
    };
    if watch.expected.is_empty() {
        return Ok(Confirmation::default());
    }
    let poll = async || {
        if watch.rounds > 0 {
            sleep(EXTRA_PAUSE).await;
            let read = connection.deployment(root.clone()).await?;
            let both = fingerprint.zip(Some(read.value.fingerprint));
            if read.view.confirmed && both.is_some_and(|(own, now)| own != now) {
                return Ok(WaitProgress::There(Confirmation {
                    checks: CheckResults::new(),
                    has_waited: true,
                }));
            }
        }
        watch.poll(connection, &root).await
    };
    let what = format!("the nodes to confirm the applied spec of {root}");
    until(&what, since, limit.time(), poll).await
}

struct NodeWatch {
    expected: BTreeMap<Path, Expectation>,
    /// A slow node misses some questions, so its last answer is kept.
    runs: BTreeMap<Option<Incarnation>, RunWatch>,
    rounds: u32,
}

impl NodeWatch {
    async fn poll(&mut self, connection: &Connection, root: &Path) -> Result<WaitProgress<Confirmation>, Failure> {
        self.rounds += 1;
        let asked = Instant::now();
        let read = connection.usage(Some(root.clone()), Freshness::Linearizable).await?;
        if !read.view.confirmed {
            return Ok(WaitProgress::Unsure(unconfirmed(&read.view)));
        }
        let mut rows = read.value;
        rows.retain(|row| row.pid.is_some() && matches!(row.state, State::Running | State::Started));
        self.ask_singly(connection, &mut rows).await;

        let mut checks = CheckResults::new();
        let mut missing = BTreeMap::<_, Vec<Path>>::new();
        let mut unconfirmed_files = Vec::new();
        for row in rows {
            let Some((child, expected)) = expectation_of(&self.expected, &row.path) else {
                continue;
            };
            let run = self.runs.entry(row.incarnation).or_default();
            if let Some(live) = &row.live {
                run.take_answer(expected, live, asked);
            }
            match &run.progress {
                Progress::Done(None) => {}
                Progress::Done(Some(Ok(()))) => _ = checks.entry(child).or_insert(Ok(())),
                Progress::Done(Some(Err(why))) => _ = checks.insert(child, Err(why.clone())),
                Progress::NoAnswer if !expected.needs_answer && self.rounds >= TRIES => {
                    unconfirmed_files.push(row.path);
                }
                Progress::NoAnswer => missing.entry(expectation::NO_ANSWER).or_default().push(row.path),
                Progress::Missing(what) => missing.entry(*what).or_default().push(row.path),
            }
        }
        if let Some((what, paths)) = missing.first_key_value()
            && checks.values().all(Result::is_ok)
        {
            let paths = output::first_paths(paths);
            return Ok(WaitProgress::NotYet(format!("{} {paths}{}", what.0, what.1)));
        }
        if !unconfirmed_files.is_empty() {
            stderr::eprint_message(format_args!(
                "pando: warning: no node has confirmed the reloaded files of {}: check them there",
                output::first_paths(&unconfirmed_files)
            ));
        }
        Ok(WaitProgress::There(Confirmation {
            checks,
            has_waited: self.rounds > 1,
        }))
    }

    /// Asks for each run that lacks a needed answer. A node that stays silent gets only one question.
    async fn ask_singly(&self, connection: &Connection, rows: &mut [TreeRow]) {
        let mut by_node = BTreeMap::<Option<NodeName>, Vec<&mut TreeRow>>::new();
        for row in rows {
            let is_needed = expectation_of(&self.expected, &row.path).is_some_and(|(_, one)| one.needs_answer);
            let is_done = self.runs.get(&row.incarnation).is_some_and(RunWatch::is_done);
            if row.live.is_none() && is_needed && !is_done {
                by_node.entry(row.node.clone()).or_default().push(row);
            }
        }
        let ask_node = async |rows: Vec<&mut TreeRow>| {
            for row in rows {
                let read = look_briefly(connection.usage(Some(row.path.clone()), Freshness::Linearizable)).await;
                let same_run = read.and_then(|mut read| read.value.pop_if(|now| now.incarnation == row.incarnation));
                row.live = same_run.and_then(|now| now.live);
                if row.live.is_none() {
                    return;
                }
            }
        };
        stream::iter(by_node.into_values())
            .for_each_concurrent(NODES_AT_ONCE, ask_node)
            .await;
    }
}

/// Finds the process, pool or template that a run belongs to.
fn expectation_of<'e>(all: &'e BTreeMap<Path, Expectation>, run: &Path) -> Option<(Path, &'e Expectation)> {
    upwards(run).find_map(|child| all.get(&child).map(|expected| (child, expected)))
}

/// Fails if a child fails a readiness check that this deploy has changed. An apply that changes nothing may repeat such
/// an apply, so it fails for any check.
pub fn ensure_new_checks_pass(changed: &Changed, results: &CheckResults) -> Result<(), Failure> {
    let new_checks = and_above(with_new_check(changed));
    let mut failing = Vec::new();
    let mut first_cause = None;
    for (child, result) in results {
        if let Err(why) = result
            && (new_checks.contains(child) || changed.differences.is_empty())
        {
            failing.push(child.clone());
            first_cause.get_or_insert(why);
        }
    }
    if let Some(why) = first_cause {
        return Err(Failure::failed(anyhow!(
            "the spec is applied, but its readiness check fails for {} (it {why}): correct the program or the check, and \
             apply again",
            output::first_paths(&failing)
        )));
    }
    let has_no_result = |path: &&Path| upwards(path).all(|child| !results.contains_key(&child));
    let untried = Vec::from_iter(with_new_check(changed).filter(has_no_result).cloned());
    if !untried.is_empty() {
        stderr::eprint_message(format_args!(
            "pando: this wait has no result of the new readiness check of {}, because that change restarts nothing: \
             `pando restart` tries it",
            output::first_paths(&untried)
        ));
    }
    Ok(())
}
