//! Has the next node of a child fetch its files before a planned move. The leader records their arrival in the log.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use pando_node_consensus::control::Control;
use pando_node_host::peer::{PeerFileAnswer, PeerFileCall};
use pando_protocol::deploy::PlannedChange;
use pando_protocol::message::Change;
use pando_supervision::report::turns::{FileWish, file_wishes, has_file_wishes};
use tokio::time::sleep;

use crate::Api;

/// The shortest time between two reads of the state, however busy the log is.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// The questions to nodes that are open at the same time.
const AT_ONCE: usize = 16;

impl Api {
    /// Follows the published state. This never returns.
    pub fn fetch_files_of_moves(self: Arc<Self>, control: Control) -> BoxFuture<'static, ()> {
        Box::pin(self.follow_moves(control))
    }

    async fn follow_moves(self: Arc<Self>, mut control: Control) {
        loop {
            if !has_file_wishes(&control.published.borrow_and_update().cluster) {
                _ = control.published.changed().await;
            }
            sleep(POLL_EVERY).await;
            if control
                .leadership
                .borrow()
                .leader
                .as_ref()
                .is_some_and(|leader| leader.name == self.own)
            {
                let wishes = stream::iter(file_wishes(&control.cluster()));
                wishes
                    .for_each_concurrent(AT_ONCE, |wish| self.fetch(&control, wish))
                    .await;
            }
        }
    }

    /// What fails here is tried again in the next round.
    async fn fetch(
        self: &Arc<Self>,
        control: &Control,
        FileWish {
            node,
            spec,
            runs,
            problem: known,
        }: FileWish,
    ) {
        let Some(address) = control.cluster().nodes.get(&node).map(|node| node.address.clone()) else {
            return;
        };
        let mut answer = self
            .ask_node(&node, &address, PeerFileCall::Prepare(spec.clone()))
            .await;
        let has_arrived = matches!(&answer, Some(PeerFileAnswer::Has(files)) if !files.is_empty());
        // The node may have a folder from an earlier stay of the child.
        if has_arrived && !spec.is_transitory() {
            let children = runs.iter().map(|(child, _)| child.clone()).collect();
            answer = self
                .ask_node(&node, &address, PeerFileCall::Check(children, spec))
                .await;
        }
        let problem = match answer {
            Some(PeerFileAnswer::Has(files)) if !files.is_empty() => None,
            // Only the first failure enters the log, so that a server which stays down does not fill it.
            Some(PeerFileAnswer::Failed(why)) if known.is_none() => Some(why),
            _ => return,
        };
        _ = self
            .own_change(Change::Planned(PlannedChange::FilesFetched { node, runs, problem }))
            .await;
    }
}
