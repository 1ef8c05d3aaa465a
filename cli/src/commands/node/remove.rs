//! `pando node remove`: forgets a node that is gone for good.

use clap::Args;
use pando_protocol::ids::NodeName;
use pando_protocol::message::Change;

use crate::connection::with;
use crate::context::Target;
use crate::exit::Failure;
use crate::output;

/// Forgets a node that is gone for good
///
/// This is refused until the node's session is known to be over. If the node is a voter, also remove it with `pando
/// cluster members remove`. A node that comes back is listed again.
#[derive(Debug, Args)]
pub struct Remove {
    /// The node
    node: NodeName,
    /// Declare that the machine is gone. Its children with `on_disconnect = "keep"` count as ended and start on other
    /// nodes. This is refused while the node may still hold a lease. If the machine is in fact still running, two
    /// copies of these children will run. If the node has restarted and cannot prove that such children have ended, they
    /// count as ended, and the node stays
    #[arg(long)]
    dead: bool,
}

impl Remove {
    /// Asks for it.
    pub async fn run(self, target: &Target) -> Result<(), Failure> {
        let change = Change::remove_node(self.node.clone(), self.dead);
        let changed = with(target, async |connection| connection.change(change.clone()).await).await?;
        let node = &self.node;
        if changed.differences.is_empty() {
            return output::emit(&format!("{node} is forgotten\n"));
        }
        for difference in &changed.differences {
            output::emit(&format!("the earlier run of {} counts as ended\n", difference.path))?;
        }
        output::emit(&format!("{node} is up, and stays in the cluster\n"))
    }
}
