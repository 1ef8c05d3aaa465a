//! Keeps a token that is limited to a path from giving children wider rights through a revert.

use std::collections::BTreeMap;
use std::time::Duration;

use pando_protocol::deploy::PlannedChange;
use pando_protocol::ids::{Path, TreeName};
use pando_protocol::message::{Call, Change, Found, Freshness, Query, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{Pool, ProcessSpec, TreeSpec, Work};
use pando_protocol::token::TokenRefusal;

use crate::routing::forward::no_leader;
use crate::{Api, Caller, mismatch};

impl Api {
    /// Refuses a revert that would let a child reach outside `within`. It also writes the number of the checked spec
    /// into the call, so that another apply meanwhile cannot change which spec is restored.
    pub(crate) async fn check_reverts(&self, caller: &Caller, within: &Path, call: &mut Call) -> Result<(), Rejection> {
        let writes = match call {
            Call::Write(write) => std::slice::from_mut(write),
            Call::Writes(writes) => writes,
            _ => return Ok(()),
        };
        for write in writes {
            let (Change::Revert { tree, to, .. } | Change::Planned(PlannedChange::RevertKeepingSizes { tree, to, .. })) =
                &mut write.change
            else {
                continue;
            };
            let Found::Specs(all) = self.confirmed_specs(Query::Specs(tree.clone())).await? else {
                return Err(mismatch());
            };
            *to = to.or(all.iter().find(|row| row.previous).map(|row| row.number));
            let current = self.kept_spec(tree, None).await?;
            let restored = self.kept_spec(tree, *to).await?;
            if let Some(right) = added_right(&current, &restored, within) {
                let why = format!(
                    "{caller} allows only {within} and what lies below it, but the revert would {right}: use a token without a path"
                );
                return Err(TokenRefusal::Insufficient(why).into());
            }
        }
        Ok(())
    }

    async fn kept_spec(&self, tree: &TreeName, number: Option<u64>) -> Result<Box<TreeSpec>, Rejection> {
        match self
            .confirmed_specs(Query::Spec {
                tree: tree.clone(),
                number,
                with_secrets: false,
            })
            .await?
        {
            Found::Spec(spec) => Ok(spec),
            _ => Err(mismatch()),
        }
    }

    async fn confirmed_specs(&self, query: Query) -> Result<Found, Rejection> {
        match self
            .own_reply(Call::Read {
                query,
                freshness: Freshness::Linearizable,
            })
            .await?
        {
            Reply::Found { found, view } if view.confirmed => Ok(found),
            _ => Err(no_leader(Duration::ZERO, "the spec to restore could not be checked")),
        }
    }
}

/// Describes a right outside `within` that a child has in `restored`, but not in `current`.
fn added_right(current: &TreeSpec, restored: &TreeSpec, within: &Path) -> Option<String> {
    let current = processes(current);
    processes(restored).into_iter().find_map(|(path, process)| {
        let present = current.get(&path);
        let is_allowed = |to: &Path| {
            present
                .iter()
                .flat_map(|one| &one.sends_to)
                .chain([within])
                .any(|top| to.is_within(top))
        };
        if let Some(to) = process.sends_to.iter().find(|to| !is_allowed(to)) {
            return Some(format!("add {to} to the sends_to of {path}"));
        }
        let begins_to_read = process.reads_problems && !present.is_some_and(|one| one.reads_problems);
        begins_to_read.then(|| format!("give {path} the key reads_problems"))
    })
}

fn processes(spec: &TreeSpec) -> BTreeMap<Path, &ProcessSpec> {
    let all = spec
        .children()
        .into_iter()
        .filter_map(|(path, child)| match &child.work {
            Work::Process(process) | Work::Pool(Pool { process, .. }) => Some((path, process.as_ref())),
            Work::Supervisor(_) => None,
        });
    all.collect()
}
