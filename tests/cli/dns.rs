//! The DNS server as a resolver sees it, with `dig` as the judge.

use std::process::Command;

use pando_tests::cluster::{Cluster, Options, SOON, free_socket, sleepers};
use pando_tests::needs;
use pando_tests::wait::wait_until_blocking;
use rustix::process::Signal;

use super::Ran;

#[tokio::test]
async fn long_empty_and_uncertain_answers_follow_the_standards() {
    if !needs::programs(&["dig"]) {
        return;
    }
    let port = free_socket().port().to_string();
    let own_flags = |node: &str| vec![format!("--label=name={node}")];
    let mut options = Options { voters: 1, agents: 1, own_flags, ..Options::default() };
    options.flags = vec![format!("--dns=0.0.0.0:{port}"), "--lease=60000".into()];
    let mut cluster = Cluster::with(options).await;
    let pool = "count = 16\nports.http = 'auto'\nplace.require = ['name=n2']\n";
    cluster.apply_once_rules_are_raised(&(sleepers("name = 'shop'", &["web"]) + pool)).await;
    // The kernel would answer from 127.0.0.1, and dig would ignore that.
    let dig = |words: &str| {
        let server = ["-r", "@127.0.0.2", "-p", &port, "+ignore", "+tries=1", "+time=2"];
        Ran::of(&Command::new("dig").args(server).args(words.split(' ')).output().unwrap()).stdout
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
    answers(&format!("+noedns {name}"), &["qr aa tc rd;", "ANSWER: 12, AUTHORITY: 0, ADDITIONAL: 0"]);
    let soa = "SOA\tpando. hostmaster.pando. 1 3600 600 86400 1\n";
    for kind in ["TLSA", "SSHFP", "URI", "TYPE999", "AAAA", "SOA"] {
        answers(&format!("web.shop.pando -t {kind}"), &["NOERROR", "ANSWER: 0, AUTHORITY: 1", soa]);
    }
    answers("pando SOA", &["ANSWER: 1, AUTHORITY: 0", soa]);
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
