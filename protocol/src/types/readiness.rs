//! Decides when a client that waits for a tree to get ready can stop waiting.
//! The command line and the HTTP API share this logic.

use std::time::Duration;

use crate::types::deploy::Deployment;
use crate::types::ids::Path;
use crate::types::spec::TreeSpec;
use crate::types::view::settled::Settled;

/// How long all children must stay ready before a wait succeeds. A child without a readiness check counts as ready as
/// soon as it starts, so a child in a crash loop would otherwise end the wait. The rules mark a spec as good after the same
/// time, so another value needs a new version of them.
pub const HOLD: Duration = Duration::from_millis(500);

/// Decides from repeated polls of one path whether a wait for its children is over.
#[derive(Debug)]
pub struct ReadinessWatch {
    path: Path,
    hold: Duration,
    whole_since: Option<Duration>,
}

/// The result of one poll.
#[derive(Debug, PartialEq, Eq)]
pub enum ReadinessVerdict {
    /// Every child that should run is ready.
    Ready,
    /// The children are not ready yet. The text says what is missing.
    NotYet(String),
    /// Waiting will not help, for this reason.
    Hopeless(String),
}

impl ReadinessWatch {
    /// Begins a wait that lasts at most `limit`.
    pub fn new(path: Path, limit: Duration) -> Self {
        Self {
            path,
            hold: HOLD.min(limit / 2),
            whole_since: None,
        }
    }

    /// The words that follow "waiting for".
    pub fn goal(&self) -> String {
        format!("{} to be whole", self.path)
    }

    /// Decides whether the wait is over, given the result of one poll. `at` is the time from the start of the wait to
    /// that poll.
    pub fn judge(&mut self, at: Duration, settled: &Settled) -> ReadinessVerdict {
        let path = &self.path;
        let tree = self.path.tree();
        if let Some(causes) = &settled.failed {
            return ReadinessVerdict::Hopeless(format!(
                "tree /{tree} has failed and is down: {causes}; `pando explain {path}` tells more, `pando restart {tree}` or a \
                 corrected spec clears it"
            ));
        }
        if let Some(why) = &settled.stuck {
            return ReadinessVerdict::Hopeless(format!("{why}; `pando explain {path}` tells more"));
        }
        self.whole_since = settled.whole.then(|| self.whole_since.unwrap_or(at));
        let rest = match self.whole_since {
            Some(since) if at - since >= self.hold => return ReadinessVerdict::Ready,
            Some(_) => ", but only for a moment so far".into(),
            None if settled.missing.is_empty() => String::new(),
            None => format!("; missing: {}", settled.missing.join("; ")),
        };
        ReadinessVerdict::NotYet(format!("{} of {} ready{rest}", settled.ready, settled.configured))
    }
}

impl TreeSpec {
    /// The longest `update.healthy_for`. A new tree must stay whole for this long, because no update watches it.
    pub fn longest_healthy_for(&self) -> Duration {
        let policies = self.policies.update.values();
        policies.map(|policy| policy.healthy_for).max().unwrap_or_default()
    }
}

/// Decides from repeated polls whether a new spec is deployed. The tree must be whole, and must still have that spec.
#[derive(Debug)]
pub struct DeployWatch {
    readiness: ReadinessWatch,
    fingerprint: Option<u64>,
    crashes: Option<u64>,
}

impl DeployWatch {
    /// Begins to wait until a spec is deployed, for at most `limit`. `fingerprint` is the hash that identifies the
    /// spec. With `None`, this waits for the spec that the tree has at the first poll.
    ///
    /// All children must stay ready for `healthy_for`, or for half of `limit` if that is less.
    pub fn new(root: Path, limit: Duration, fingerprint: Option<u64>, healthy_for: Duration) -> Self {
        let readiness = ReadinessWatch {
            path: root,
            hold: HOLD.max(healthy_for).min(limit / 2),
            whole_since: None,
        };
        Self {
            readiness,
            fingerprint,
            crashes: None,
        }
    }

    /// Decides whether the deployment is over, given the result of one poll. `at` is the time from the start of the
    /// wait to that poll.
    pub fn judge(&mut self, at: Duration, deployment: &Deployment) -> ReadinessVerdict {
        let Deployment {
            settled,
            spec,
            fingerprint,
            failure,
            crashes,
            ..
        } = deployment;
        let root = self.readiness.path.clone();
        let is_replaced = *self.fingerprint.get_or_insert(*fingerprint) != *fingerprint;
        if is_replaced && settled.reverted.is_none() {
            return ReadinessVerdict::Hopeless(format!(
                "somebody has replaced this spec, and {root} has its spec {spec} now: `pando events` says who"
            ));
        }
        if let Some(failure) = failure.as_ref()
            && settled.reverted.is_none()
            && settled.failed.is_none()
        {
            return ReadinessVerdict::Hopeless(failure.clone());
        }
        // A child can crash and be ready again between two polls. So if the number of crashes has changed, the time for
        // which the tree must stay whole starts again.
        if self
            .crashes
            .replace(*crashes)
            .is_some_and(|earlier| earlier != *crashes)
        {
            self.readiness.whole_since = None;
        }
        match (self.readiness.judge(at, settled), &settled.reverted) {
            (ReadinessVerdict::Ready, Some(why)) => ReadinessVerdict::Hopeless(format!(
                "the update was reverted, because {why}; {root} runs its previous spec again"
            )),
            (verdict, _) => verdict,
        }
    }
}
