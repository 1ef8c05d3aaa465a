//! Defines the flags `--wait` and `--timeout`, and how a command ends with and without them.

use std::time::Duration;

use clap::{Arg, Args};
use pando_protocol::ids::Path;
use pando_protocol::message::{Change, Changed, DifferenceKind, Freshness, Settled};
use pando_protocol::spec::TreeSpec;
use tokio::time::Instant;

use super::unrestarted::Confirmation;
use super::{FailedWait, WaitLimit, WaitProgress, unchecked, unrestarted};
use crate::connection::{Connection, LONGEST_CALL, unconfirmed};
use crate::exit::Failure;
use crate::{human, output, stderr};

/// The flags of every change.
#[derive(Debug, Clone, Copy, Args)]
pub struct WaitFlags {
    /// Wait until every child that should run is ready; without this, the command only begins the change
    #[arg(long)]
    pub wait: bool,
    /// How long --wait waits [default: 60s beyond the times in the spec, and longer while workers take turns]
    #[arg(long, value_name = "DURATION", value_parser = human::parse_duration)]
    pub timeout: Option<Duration>,
}

impl WaitFlags {
    /// Starts the clock of `--timeout`.
    pub fn begin(self, connection: &Connection) -> ChangeWait<'_> {
        ChangeWait {
            connection,
            is_wanted: self.wait,
            begun: Instant::now(),
            limit: WaitLimit(self.timeout),
        }
    }
}

/// Replaces the help of a shared flag, so that a command can say what it waits for.
pub fn described(help: &'static str) -> impl FnOnce(Arg) -> Arg {
    move |flag| flag.help(help)
}

/// The wait for one change. Without `--wait`, its `until` methods only say that the work has begun.
pub struct ChangeWait<'c> {
    connection: &'c Connection,
    /// Whether `--wait` was given.
    pub is_wanted: bool,
    /// When the time began to count.
    pub begun: Instant,
    /// How long the wait may take.
    pub limit: WaitLimit,
}

impl ChangeWait<'_> {
    /// Makes the change within the time that is left.
    pub async fn change(&self, change: Change) -> Result<Changed, Failure> {
        let limit = match self.limit.0 {
            Some(timeout) if self.is_wanted => timeout.saturating_sub(self.begun.elapsed()),
            _ => LONGEST_CALL,
        };
        self.connection.change_within(change, limit).await
    }

    /// Waits until everything at and below `path` is ready, and says so.
    pub async fn until_whole(&self, path: &Path, changed: &Changed) -> Result<(), Failure> {
        if !self.is_wanted {
            note_beginning(path, changed);
            return Ok(());
        }
        let waited = super::until_whole(self.connection, path, self.begun, self.limit).await;
        let settled = self.failed(path, changed).explain(waited).await?;
        super::report_whole(self.connection, path, &settled).await
    }

    /// Waits until the tree has been whole with `spec` for `healthy_for`, and says so.
    pub async fn until_applied(
        &self,
        spec: &TreeSpec,
        healthy_for: Duration,
        changed: &Changed,
    ) -> Result<(), Failure> {
        let root = Path::root(&spec.name);
        if !self.is_wanted {
            note_beginning(&root, changed);
            return Ok(());
        }
        let fingerprint = Some(spec.fingerprint());
        let settled = self
            .until_deployed(&root, self.begun, fingerprint, healthy_for, changed)
            .await?;
        self.confirm(spec, fingerprint, changed, settled).await
    }

    /// Waits until the tree is whole with the spec that a revert has given it, and says so.
    pub async fn until_reverted(&self, root: &Path, changed: &Changed) -> Result<(), Failure> {
        if !self.is_wanted {
            note_beginning(root, changed);
            return Ok(());
        }
        let read = async || {
            // The spec comes without its secrets, so its own fingerprint can differ. The wait below fails if somebody
            // replaces the spec between these two questions.
            let deployment = self.connection.deployment(root.clone()).await?;
            let spec = self.connection.spec(root.tree(), None, false, Freshness::Linearizable);
            let spec = spec.await?;
            Ok(
                match [&deployment.view, &spec.view].iter().find(|view| !view.confirmed) {
                    Some(view) => WaitProgress::Unsure(unconfirmed(view)),
                    None => WaitProgress::There((spec.value, Some(deployment.value.fingerprint))),
                },
            )
        };
        let what = format!("the reverted spec of {root}");
        let (spec, fingerprint) = super::until(&what, self.begun, self.limit.time(), read).await?;
        let waited = super::until_deployed(
            self.connection,
            root,
            self.begun,
            self.limit,
            fingerprint,
            Duration::ZERO,
        );
        let settled = self.failed(root, changed).explain(waited.await).await?;
        self.confirm(&spec, fingerprint, changed, settled).await
    }

    async fn until_deployed(
        &self,
        root: &Path,
        since: Instant,
        fingerprint: Option<u64>,
        healthy_for: Duration,
        changed: &Changed,
    ) -> Result<Settled, Failure> {
        let waited = super::until_deployed(self.connection, root, since, self.limit, fingerprint, healthy_for).await;
        let mut failed = self.failed(root, changed);
        if let Some(fingerprint) = fingerprint {
            failed = failed.of_spec(fingerprint);
        }
        failed.explain(waited).await
    }

    /// Waits for the changes that restart nothing in a tree that is whole, and says that it is whole with them.
    async fn confirm(
        &self,
        spec: &TreeSpec,
        fingerprint: Option<u64>,
        changed: &Changed,
        mut settled: Settled,
    ) -> Result<(), Failure> {
        let root = Path::root(&spec.name);
        let since = || self.limit.0.map_or_else(Instant::now, |_| self.begun);
        let Confirmation { mut checks, has_waited } =
            unrestarted::await_nodes(self.connection, spec, fingerprint, changed, since(), self.limit).await?;
        // A child may have died of its new files.
        if has_waited && checks.values().all(Result::is_ok) {
            settled = self
                .until_deployed(&root, since(), fingerprint, Duration::ZERO, changed)
                .await?;
        }
        for (child, result) in unchecked::note(self.connection, spec, &root, &settled).await {
            checks.entry(child).or_insert(result);
        }
        unrestarted::ensure_new_checks_pass(changed, &checks)?;
        output::emit(&super::describe_whole(self.connection, &root, &settled).await)
    }

    /// Explains the failure of a wait for this change.
    pub fn failed<'w>(&'w self, path: &'w Path, changed: &Changed) -> FailedWait<'w> {
        FailedWait::new(self.connection, path).after(changed)
    }
}

/// Says that the work goes on, unless the change starts and stops nothing.
pub fn note_beginning(path: &Path, changed: &Changed) {
    if changed
        .differences
        .iter()
        .any(|one| one.what != DifferenceKind::Changed)
    {
        stderr::eprint_message(format_args!(
            "pando: the change has only begun: --wait or `pando wait {path}` waits for its result"
        ));
    }
}
