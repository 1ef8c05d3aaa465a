//! Tests the documented size limits, through the command line.

use pando_tests::cluster::{Cluster, Options};
use pando_tests::limits;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the whole machine; `.ci/long load` runs it"]
async fn each_command_works_at_its_limit_and_is_refused_above_it() {
    let _alone = crate::MACHINE.lock().await;
    limits::check_boundaries(
        &Cluster::with(Options {
            voters: 1,
            ..Options::default()
        })
        .await,
    )
    .await;
}
