//! `pando despawn`: ends a child of a template.

use clap::Args;
use pando_protocol::ids::{ChildId, Path};
use pando_protocol::message::Change;
use pando_protocol::on_demand::OnDemandChange;

use super::delete::until_gone;
use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::waiting::{WaitFlags, described};
use crate::{differences, stderr, values};

/// Stops a spawned child, then forgets it
#[derive(Debug, Args)]
#[command(mut_arg("wait", described("Wait until the child is gone and its name is free")))]
#[command(mut_arg("timeout", described("How long --wait waits [default: 60s]")))]
pub struct DespawnCommand {
    /// The child, or its template if a name follows
    #[arg(value_parser = values::path)]
    path: Path,
    /// Name of the child
    name: Option<ChildId>,
    #[command(flatten)]
    waiting: WaitFlags,
}

impl DespawnCommand {
    /// Ends the child.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let child = self.name.map(|name| self.path.child(&name)).unwrap_or(self.path);
        let same = format!("{child} does not exist or is already stopping: nothing was changed");
        let change = Change::OnDemand(OnDemandChange::Despawn(child.clone()));
        with(target, async |connection| {
            let wait = self.waiting.begin(connection);
            let changed = wait.change(change).await?;
            differences::show(&changed.differences, &same)?;
            if wait.is_wanted {
                let waited = until_gone(connection, &child, wait.begun, wait.limit.time()).await;
                return wait.failed(&child, &changed).explain(waited).await;
            }
            if !changed.differences.is_empty() {
                stderr::eprint_message("pando: the change has only begun: --wait waits until the child is gone");
            }
            Ok(())
        })
        .await
    }
}
