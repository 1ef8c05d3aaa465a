//! Makes equal process specs share one allocation, between siblings and between a tree's spec and its members.
//! Otherwise ten thousand equal children would need 10 MB.

use std::sync::Arc;

use pando_protocol::ids::{ChildId, Path};
use pando_protocol::spec::{ProcessSpec, SupervisorSpec, TreeSpec, Work};

use crate::state::cluster::{Body, Cluster, Member};

/// Saves memory by sharing equal process specs. Each process in `tree` reuses the `Arc` of the existing member at its
/// path, or of its previous sibling, if that spec is equal to its own.
pub(crate) fn share(tree: &mut TreeSpec, cluster: &Cluster) {
    share_below(&Path::root(&tree.name), &mut tree.root, cluster);
}

fn share_below(at: &Path, supervisor: &mut SupervisorSpec, cluster: &Cluster) {
    let mut neighbour = None;
    for child in &mut supervisor.children {
        let path = at.child(&child.id);
        let (of, spec) = match &mut child.work {
            Work::Process(spec) => (path, spec),
            Work::Pool(pool) => (path.child(&ChildId::index(0)), &mut pool.process),
            Work::Supervisor(inner) => {
                share_below(&path, inner, cluster);
                continue;
            }
        };
        use_one_of(
            spec,
            [cluster.process(&of).map(|process| &process.spec), neighbour.as_ref()],
        );
        neighbour = Some(Arc::clone(spec));
    }
}

/// Makes a member from a snapshot share the spec of the previously loaded process, if both specs are equal.
pub(crate) fn share_with(neighbour: &mut Option<Arc<ProcessSpec>>, member: &mut Arc<Member>) {
    if let Body::Process(process) = &mut Arc::make_mut(member).body {
        use_one_of(&mut process.spec, [neighbour.as_ref()]);
        *neighbour = Some(Arc::clone(&process.spec));
    }
}

fn use_one_of<const N: usize>(spec: &mut Arc<ProcessSpec>, known: [Option<&Arc<ProcessSpec>>; N]) {
    if let Some(equal) = known.into_iter().flatten().find(|known| ***known == **spec) {
        *spec = Arc::clone(equal);
    }
}
