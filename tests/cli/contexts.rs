//! Tests contexts, with which the command line chooses among several clusters.

use super::{Ran, one_node};

#[tokio::test]
async fn with_several_contexts_each_switch_and_each_change_names_its_cluster() {
    let cluster = one_node().await;
    let address = cluster.address("n1");
    let command = |line: &str| {
        let mut command = cluster.cli_command(&Vec::from_iter(line.split(' ')));
        command.env_remove("PANDO_ENDPOINTS").env_remove("PANDO_IDENTITY");
        command
    };
    let run = |line: &str, code| Ran::of(&command(line).output().unwrap()).with_code(code);
    let add = |name| {
        run(
            &format!("certs --ca ca --admin --endpoints {address} --context {name}"),
            0,
        )
    };
    assert!(run("context", 0).stdout.starts_with("no contexts yet"));
    assert_eq!(add("prod").stderr, "");
    assert_eq!(run("node undrain n1", 0).stderr, "");
    assert!(add("test").stderr.contains("`pando context prod` switches back"));

    let using = |name| format!("pando: using context {name} ({address})\n");
    assert_eq!(run("node undrain n1", 0).stderr, using("test"));
    assert_eq!(run("node undrain n1 --context prod", 0).stderr, using("prod"));
    assert!(run("node disk --prune", 0).stderr.starts_with(&using("test")));
    for line in ["tree", "node disk", "rebalance --dry-run"] {
        assert_eq!(run(line, 0).stderr, "", "{line}");
    }

    run("context prod", 0);
    assert!(run("context nope", 2).stderr.contains("it has prod, test"));
    assert!(run("stop nope", 4).stderr.starts_with(&using("prod")));
    let listed = run("context -o json", 0).json();
    assert!(listed[0]["name"] == "prod" && listed[0]["current"] == true, "{listed}");
    let overridden = Ran::of(&command("context prod").env("PANDO_CONTEXT", "test").output().unwrap());
    assert!(overridden.stderr.contains("PANDO_CONTEXT overrides"), "{overridden:#?}");
}
