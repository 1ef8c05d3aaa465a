//! Checks the invariants of the marks that say which stored specs have worked, and so are targets of a revert.

use pando_protocol::ids::{Path, TreeName};
use pando_supervision::state::spec_watch::FIRST_MINUTE;
use pando_supervision::{Cluster, report};

use super::Broken;

/// The rules judge a spec by their indexes, and `apply --wait` by a report.
pub(super) fn the_rules_and_apply_wait_agree_on_a_good_spec(cluster: &Cluster) -> Result<(), Broken> {
    for (tree, all) in &cluster.spec_history {
        for kept in all.iter().filter(|kept| !cluster.is_good(kept)) {
            let Some(watch) = kept.watch else { continue };
            let expected = if kept.is_current {
                is_deployed(cluster, tree)
            } else {
                Some(false)
            };
            if expected.is_some_and(|is_whole| is_whole != watch.whole_since.is_some()) {
                let seen = report::deployment(cluster, &Path::root(tree));
                return Err(format!(
                    "spec {} of {tree} has {watch:?}, and a wait sees {seen:?}",
                    kept.number
                ));
            }
        }
    }
    Ok(())
}

pub(super) fn a_revert_prefers_a_good_spec(cluster: &Cluster) -> Result<(), Broken> {
    for tree in cluster.spec_history.keys().filter(|_| cluster.head.rules >= 9) {
        let rows = report::kept_specs(cluster, tree).unwrap_or_default();
        let has_good = rows.iter().take_while(|row| !row.current).any(|row| row.complete);
        if has_good && !rows.iter().any(|row| row.previous && row.complete) {
            return Err(format!("{tree} has {rows:?}"));
        }
    }
    Ok(())
}

pub(super) fn the_last_good_spec_is_kept(before: &Cluster, after: &Cluster) -> Result<(), Broken> {
    for (tree, all) in before.spec_history.iter().filter(|_| before.head.rules >= 9) {
        let last = all.iter().rfind(|kept| before.is_good(kept));
        let Some((last, left)) = last.zip(after.spec_history.get(tree)) else {
            continue;
        };
        let since = last.watch.and_then(|watch| watch.whole_since);
        let may_fail = last.is_current && since.is_some_and(|since| after.head.now < since + FIRST_MINUTE);
        if !left
            .iter()
            .any(|kept| kept.number >= last.number && (may_fail || after.is_good(kept)))
        {
            return Err(format!("spec {} of {tree} was good", last.number));
        }
    }
    Ok(())
}

/// It is `None` if only a cron job is stuck. That fails a wait, but the cause may lie in another tree.
fn is_deployed(cluster: &Cluster, tree: &TreeName) -> Option<bool> {
    let root = Path::root(tree);
    let settled = report::settled(cluster, &root)?;
    if settled.whole && settled.stuck.is_some() {
        return None;
    }
    // A group restart that began under the old spec may hold only cron jobs. The rules wait for its end, and a wait does not.
    let is_taken_down_cron_job = |path: Path| {
        let parent = path.parent().and_then(|parent| cluster.supervisor(&parent));
        cluster.is_cron_job(&path) && parent.is_some_and(|parent| !parent.taken_down().is_empty())
    };
    if settled.whole && cluster.walk(&root).into_iter().any(is_taken_down_cron_job) {
        return None;
    }
    Some(settled.whole && report::deployment(cluster, &root)?.failure.is_none())
}
