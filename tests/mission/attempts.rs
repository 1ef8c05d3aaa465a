//! Tests that attempt counters and dead letters are replicated, so they survive the loss of a node.

use std::fs;

use pando_protocol::mail::{DeadLetterRow, Letters};
use pando_protocol::message::{Found, Query};
use pando_tests::cluster::{Cluster, SOON, path};
use pando_tests::commands::pando;
use pando_tests::wait::wait_until;

/// Counts the attempts in a file for each payload, and fails them. The third attempt at `late` waits for the loss of its node.
const HANDLER: &str = r#"
payload=$(cat)
echo >>"$0/$payload"
if [ "$payload" = late ] && [ $(wc -l <"$0/late") = 3 ]; then sleep 1000; fi
echo "cannot handle $payload" >&2
exit 1
"#;

#[tokio::test(flavor = "multi_thread")]
async fn attempts_and_dead_letters_survive_the_loss_of_the_node_that_leads_and_runs_the_worker() {
    let mut cluster = Cluster::start().await;
    let folder = cluster.folder().to_owned();
    let runs_of = |payload: &str| fs::read(folder.join(payload)).unwrap_or_default().len();
    let spec = format!(
        "name = 't'\n[[children]]\nid = 'w'\nmailbox = {{ max_attempts = 3, suspect_after = 100, handling_timeout = '10m' }}\n\
         command = ['pando', 'work', '--', 'sh', '-c', '''{HANDLER}''', {folder:?}]"
    );
    cluster.bring_up(&spec).await;
    let home = cluster.home("/t/w").await;
    cluster.make_leader(&home).await;
    pando(&cluster, "send /t/w early").with_code(0);
    let before = wait_for_dead_letters(&cluster, 1).await;
    pando(&cluster, "send /t/w late").with_code(0);
    wait_until("the third attempt", SOON, async || runs_of("late"), |runs| *runs == 3).await;

    cluster.node(&home).kill();

    let after = wait_for_dead_letters(&cluster, 2).await;
    assert!(after.contains(&before[0]), "{before:#?}\n{after:#?}");
    let late = after.iter().find(|letter| letter.payload == "late").unwrap();
    let charged = late.attempts.iter().filter(|attempt| attempt.charged);
    let were_on_lost_node: Vec<bool> = charged.map(|attempt| attempt.node.as_str() == home).collect();
    assert_eq!(were_on_lost_node, [true, true, false], "{late:#?}");
    assert_eq!(runs_of("early"), 3);
    assert_eq!(
        runs_of("late"),
        4,
        "only the attempt that the loss has interrupted is free"
    );
}

async fn wait_for_dead_letters(cluster: &Cluster, count: usize) -> Vec<DeadLetterRow> {
    let list = async || {
        let query = Query::DeadLetters {
            of: path("/t/w"),
            letters: Letters::default(),
            after: 0,
            limit: 10,
            whole: true,
        };
        match cluster.ask(query).await {
            Found::DeadLetters { letters, .. } => letters,
            other => panic!("{other:?}"),
        }
    };
    wait_until("the dead letters", SOON, list, |letters| letters.len() == count).await
}
