//! Tests the DNS server, with `dig` as the client.

use std::process::Command;

use pando_client::ClientError;
use pando_protocol::message::Call;
use pando_tests::cluster::{Cluster, Options, SOON, Timers, free_socket, name, sleepers};
use pando_tests::needs;
use pando_tests::wait::{wait_until, wait_until_blocking};
use rustix::process::Signal;
use tokio::task::spawn_blocking;

use super::Ran;

#[tokio::test]
async fn dns_answers_follow_the_standards_for_long_results_unknown_names_and_unreachable_nodes() {
    if !needs::programs(&["dig"]) {
        return;
    }
    let port = free_socket().port().to_string();
    let own_flags = |node: &str| vec![format!("--label=name={node}")];
    let (flags, timers) = (vec![format!("--dns=0.0.0.0:{port}")], Timers::Lease(SOON));
    let options = Options {
        voters: 1,
        agents: 1,
        timers,
        flags,
        own_flags,
        ..Options::default()
    };
    let mut cluster = Cluster::with(options).await;
    let pool = "count = 16\nports.http = 'auto'\nplace.require = ['name=n2']\n";
    cluster.apply(&(sleepers("name = 'shop'", &["web"]) + pool)).await;
    // The kernel would answer from 127.0.0.1, and dig would ignore that.
    let dig = |words: &str| {
        let server = ["-r", "@127.0.0.2", "-p", &port, "+ignore", "+tries=1", "+time=2"];
        Ran::of(
            &Command::new("dig")
                .args(server)
                .args(words.split(' '))
                .output()
                .unwrap(),
        )
        .stdout
    };
    let answers = |words: &str, texts: &[&str]| {
        let is_right =
            |answer: &String| texts.iter().all(|text| answer.contains(text)) && !answer.contains("malformed");
        wait_until_blocking(words, SOON, || dig(words), is_right);
    };
    let name = "_http._tcp.web.shop.pando SRV";
    let whole = [
        "qr aa rd;",
        "ANSWER: 16, AUTHORITY: 0, ADDITIONAL: 17",
        "EDNS: version: 0",
        "15.web.shop.pando.\t1\tIN\tA\t127.0.0.1",
    ];
    answers(&format!("+bufsize=4096 {name}"), &whole);
    answers(&format!("+tcp +padding=512 {name}"), &whole);
    answers(&format!("+bufsize=700 {name}"), &["qr aa rd;", "ANSWER: 16,"]);
    answers(
        &format!("+noedns {name}"),
        &["qr aa tc rd;", "ANSWER: 12, AUTHORITY: 0, ADDITIONAL: 0"],
    );
    let soa = "SOA\tpando. hostmaster.pando. 1 3600 600 86400 1\n";
    for kind in ["TLSA", "SSHFP", "URI", "TYPE999", "AAAA", "SOA"] {
        answers(
            &format!("web.shop.pando -t {kind}"),
            &["NOERROR", "ANSWER: 0, AUTHORITY: 1", soa],
        );
    }
    answers("pando SOA", &["ANSWER: 1, AUTHORITY: 0", soa]);
    answers("pando NS", &["ANSWER: 1, AUTHORITY: 0", "NS\tpando.\n", "IN\tA\t127."]);
    for missing in ["gone.shop.pando", "shop/web.pando", r"web\.shop.pando"] {
        answers(missing, &["NXDOMAIN", soa]);
    }
    answers("+edns=1 +noednsneg web.shop.pando", &["BADVERS"]);
    answers("web.shop.pando CH TXT", &["REFUSED"]);

    // Only the node of the workers knows their ports. It shares the DNS port, so some queries get no reply now.
    cluster.node("n2").signal(Signal::STOP);
    answers(name, &["SERVFAIL"]);
    cluster.node("n2").signal(Signal::CONT);
}

#[tokio::test]
async fn a_restarted_voter_does_not_answer_from_its_old_state() {
    if !needs::programs(&["dig"]) {
        return;
    }
    let mut cluster = Cluster::start().await;
    cluster.apply(&sleepers("name = 'old'", &["a"])).await;
    cluster.make_leader("n1").await;
    cluster.node("n3").kill();
    // The voter needs a while to get through these entries.
    for round in 0..20 {
        let env = format!("env.FILL = '{}'\n", round.to_string().repeat(30_000));
        cluster.apply(&(sleepers("name = 'old'", &["a"]) + &env)).await;
    }
    cluster
        .bring_up(&(sleepers("name = 'shop'", &["web"]) + "ports.http = 'auto'\n"))
        .await;
    let voters = cluster.named(&["n1", "n2"]);
    cluster.add_agent("n4", &voters, &[]);
    wait_until(
        "the agent",
        SOON,
        async || cluster.node_rows().await.len(),
        |nodes| *nodes == 4,
    )
    .await;

    let port = free_socket().port().to_string();
    cluster.node("n3").set_flag(&format!("--dns=127.0.0.1:{port}"));
    cluster.node("n3").start();
    let client = cluster.client_of("n3");
    let upgrade = tokio::spawn(async move {
        let ask = async || {
            client
                .call(
                    Call::Upgrade {
                        node: name("n4"),
                        restart: false,
                        force: false,
                    },
                    SOON,
                )
                .await
        };
        loop {
            match ask().await {
                Err(ClientError::Unreachable { .. }) => {}
                answer => return format!("{answer:?}"),
            }
        }
    });
    let words = ["-r", "@127.0.0.1", "-p", &port, "+tries=1", "+time=2", "web.shop.pando"].map(str::to_owned);
    let dig = move || Ran::of(&Command::new("dig").args(&words).output().unwrap()).stdout;
    let is_final = |answer: &String| answer.contains("NOERROR") || answer.contains("NXDOMAIN");
    let answer = spawn_blocking(move || wait_until_blocking("an answer", SOON, dig, is_final))
        .await
        .unwrap();
    assert!(answer.contains("ANSWER: 1,"), "{answer}");
    let answer = upgrade.await.unwrap();
    assert!(!answer.contains("NoSuchNode"), "{answer}");
}
