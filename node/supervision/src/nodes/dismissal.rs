//! Removes all nodes from a copy of the state, to prepare a backup.
//! This never runs while the log is applied, so it may do all its work at once.

use crate::state::transition::Transition;

impl Transition<'_> {
    /// Ends all sessions as if the whole cluster had shut down, and forgets the nodes. No restart budget is charged,
    /// and no message is blamed for a node loss.
    pub fn dismiss_all_nodes(&mut self) {
        let nodes = self.cluster.nodes.clone();
        let sessions: Vec<_> = nodes
            .iter()
            .flat_map(|(name, node)| node.sessions.keys().map(move |id| (name, *id)))
            .collect();
        // All sessions close first, so that no child moves to another node.
        for (name, id) in &sessions {
            self.close_session(name, *id);
        }
        self.finish_teardowns();
        for (name, id) in sessions {
            self.had_left(name, id);
            self.finish_teardowns();
        }
        for name in nodes.keys() {
            self.forget_node(name);
        }
    }

    fn finish_teardowns(&mut self) {
        while let Some(teardown) = self.cluster.teardowns.first() {
            self.continue_teardown(teardown.clone());
        }
    }
}
