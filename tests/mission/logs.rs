//! Tests `pando logs`, and the text of children in the output of other commands.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use pando_tests::cluster::{Cluster, Options, SOON};
use pando_tests::commands::{Ran, apply_with_mailboxes, one_node, pando, spec_file};
use pando_tests::wait::{pass, wait_until_blocking};

/// A child that runs a script and then stays.
fn child(id: &str, script: &str) -> String {
    format!("[[children]]\nid = '{id}'\ncommand = ['sh', '-c', '''{script}; exec sleep 600''']\n")
}

/// Repeats a command until it prints `wanted` so many times.
fn printed(cluster: &Cluster, line: &str, wanted: &str, times: usize) -> String {
    wait_until_blocking(
        wanted,
        SOON,
        || pando(cluster, line).stdout,
        |text| text.matches(wanted).count() == times,
    )
}

fn texts(log: &str) -> Vec<&str> {
    log.lines().map(|line| line.splitn(4, ' ').last().unwrap()).collect()
}

/// A command that is killed when the test ends.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[tokio::test]
async fn logs_show_whole_trees_unfinished_and_long_lines_and_children_that_are_gone() {
    let cluster = Cluster::with(Options {
        voters: 1,
        agents: 1,
        ..Options::default()
    })
    .await;
    let children = [
        child("prompt", "printf waiting"),
        child("long", "printf '%020000d\\n' 7"),
        child("order", "echo cause; echo effect >&2"),
        child("pool", "echo hello") + "count = 3\n",
    ];
    cluster.bring_up(&format!("name = 't'\n{}", children.concat())).await;
    printed(&cluster, "logs /t/prompt", "| waiting [line continues]\n", 1);
    let long = printed(&cluster, "logs /t/long", "07\n", 1);
    assert_eq!(
        texts(&long).join("\n").replace(" [line continues]\n", ""),
        format!("{:020000}", 7)
    );
    assert_eq!(
        texts(&printed(&cluster, "logs /t/order", "effect", 1)),
        ["cause", "effect"]
    );

    let tree = printed(&cluster, "logs /t", "Z /t/pool/", 3);
    assert!(
        tree.lines().count() == 8 && tree.lines().map(|line| &line[..24]).is_sorted(),
        "{tree}"
    );
    // On a busy machine, the agent may not reach the voter in time. The command then warns and is repeated.
    let since = |time: &str| {
        let run = || pando(&cluster, &format!("logs /t --since {time}"));
        wait_until_blocking("a log without warnings", SOON, run, |ran| ran.stderr.is_empty())
            .with_code(0)
            .stdout
    };
    assert_eq!(
        [since("1h"), since(&tree[..24]), since("2999-01-01")],
        [&tree, &tree, ""]
    );
    printed(&cluster, "logs /t/order --times", "Z n", 2);
    assert!(
        pando(&cluster, "logs /t/pool --no-times")
            .stdout
            .starts_with("/t/pool/")
    );

    pando(&cluster, "delete t --wait").with_code(0);
    for line in ["logs /t/pool/2", "logs /t"] {
        let gone = pando(&cluster, line).with_code(0);
        assert!(
            gone.stdout.contains("| hello") && gone.stderr.contains("is gone"),
            "{gone:?}"
        );
    }
    pando(&cluster, "logs /t/never").with_code(4);
}

#[tokio::test]
async fn redirect_stderr_keeps_the_order_of_both_streams() {
    let cluster = one_node().await;
    let spec = format!("name = 't'\n{}", child("a", "echo 1 >&2; echo 2; echo 3 >&2"));
    cluster.bring_up(&spec).await;
    cluster.apply(&(spec + "redirect_stderr = true")).await;
    assert_eq!(texts(&printed(&cluster, "logs /t/a --tail 3", "|", 3)), ["1", "2", "3"]);
    pando(&cluster, "kill /t/a SIGKILL").with_code(0);
    printed(&cluster, "history /t/a", "│ 2", 1);
}

#[tokio::test]
async fn a_reader_that_pauses_gets_every_line() {
    let cluster = one_node().await;
    cluster
        .bring_up(&format!("name = 't'\n{}", child("a", "seq -f %01000.0f 4000")))
        .await;
    printed(&cluster, "logs /t/a --tail 1", "4000\n", 1);
    let mut command = cluster.cli_command(&["logs", "/t/a", "--tail", "4000"]);
    let mut reader = Background(command.stdout(Stdio::piped()).spawn().unwrap());
    // A silent connection would be closed by then.
    pass(Duration::from_secs(4)).await;
    let mut text = String::new();
    reader.0.stdout.take().unwrap().read_to_string(&mut text).unwrap();
    assert_eq!((text.lines().count(), reader.0.wait().unwrap().code()), (4000, Some(0)));
}

#[tokio::test]
async fn logs_follow_prints_each_line_once_while_nodes_join_and_restart() {
    let mut cluster = one_node().await;
    cluster.bring_up(&format!("name = 't'\n{}", child("a", "true"))).await;
    // All lines have the same time, so only their positions tell them apart.
    let write = |cluster: &mut Cluster, node: &str, lines: usize| {
        let folder = cluster.node(node).data().join("logs/t/a");
        fs::create_dir_all(&folder).unwrap();
        let text: String = (0..lines).map(|number| format!("1000 1 o {number}\n")).collect();
        fs::write(folder.join("new.log"), text).unwrap();
        fs::rename(folder.join("new.log"), folder.join("output.log")).unwrap();
    };
    let file = cluster.folder().join("followed");
    let expect = |node: &str, lines: usize| {
        let origin = format!("/t/a {node} 1 | ");
        let numbers = || -> Vec<usize> {
            let text = fs::read_to_string(&file).unwrap();
            text.lines()
                .filter_map(|line| line.strip_prefix(&origin)?.parse().ok())
                .collect()
        };
        wait_until_blocking("each line once", SOON, numbers, |numbers| {
            numbers.iter().copied().eq(0..lines)
        });
    };
    let mut command = cluster.cli_command(&["logs", "/t", "--follow", "--no-times"]);
    let _follower = Background(command.stdout(File::create(&file).unwrap()).spawn().unwrap());
    write(&mut cluster, "n1", 5);
    expect("n1", 5);
    cluster.add_agent("n2", &cluster.named(&["n1"]), &[]);
    write(&mut cluster, "n2", 5);
    expect("n2", 5);
    for node in ["n2", "n1"] {
        cluster.node(node).kill();
        write(&mut cluster, node, 3_000);
        cluster.node(node).start();
        expect(node, 3_000);
    }
    write(&mut cluster, "n2", 3_001);
    expect("n2", 3_001);
}

#[tokio::test]
async fn text_of_children_and_messages_neither_forges_lines_nor_controls_the_terminal() {
    let mut cluster = Cluster::with(Options {
        voters: 1,
        http: true,
        ..Options::default()
    })
    .await;
    let address = cluster.node("n1").http().unwrap().to_owned();
    let check = |line: &str, text: &str| {
        assert!(
            text.contains("forged") && !text.contains("\nforged"),
            "{line}: {text:?}"
        );
        assert!(!text.contains(['\x1b', '\x07', '\r', '\u{202e}']), "{line}: {text:?}");
    };
    let run = |line: &str| {
        let Ran { stdout, stderr, .. } = pando(&cluster, line);
        check(line, &(stdout + &stderr));
    };
    let program = cluster.cli_command(&[]).get_program().display().to_string();
    let command = format!("['{program}', 'work', '--', 'sh', '-c', 'cat >&2; exit 65']");
    spec_file(
        &cluster,
        "m.toml",
        &format!("name = 'm'\n[[children]]\nid = 'w'\nmailbox = {{}}\ncommand = {command}"),
    );
    apply_with_mailboxes(&cluster, "m.toml").await.with_code(0);
    run("ask /m/w a\x1b]0;title\x07\rb\nforged\x1b[1A\u{202e}");
    printed(&cluster, "logs /m/w", "forged", 1);
    printed(&cluster, "logs /m/w --output json", r"forged\u001b[1A\u202e", 1);
    let lost = child("a", "true") + r#"cwd = "/nowhere\nforged\u001b[1A\u202e""#;
    spec_file(
        &cluster,
        "t.toml",
        &format!("name = 't'\nwhen_spent = 'escalate'\nrecover = 'never'\n{lost}"),
    );
    for line in [
        "apply t.toml --wait",
        "events",
        "explain /t/a",
        "explain /t",
        "history /t",
        "logs /m/w",
        "dead-letters ls /m/w",
        "dead-letters show /m/w #1",
        "events --output json",
    ] {
        run(line);
    }
    let token = wait_until_blocking(
        "a token",
        SOON,
        || pando(&cluster, "token create eye --role viewer"),
        |ran| ran.code == Some(0),
    );
    for route in ["/readyz", "/readyz/t"] {
        let (mut stream, mut answer) = (TcpStream::connect(&address).unwrap(), String::new());
        write!(
            stream,
            "GET {route} HTTP/1.0\r\nAuthorization: Bearer {}\r\n\r\n",
            token.stdout.trim()
        )
        .unwrap();
        stream.read_to_string(&mut answer).unwrap();
        check(route, answer.split_once("\r\n\r\n").unwrap().1);
    }
}
