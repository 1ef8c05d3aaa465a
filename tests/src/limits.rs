//! Lists the size limits that a user can reach with one command.
//! A test checks each boundary, and the benchmark times the refusals.

use std::time::{Duration, Instant};

use crate::cluster::{Cluster, said};
use crate::overload::waiting;

/// A command for a size: its arguments, and the text of the file `input.toml`.
type Attempt = fn(usize) -> (String, String);

const LIMITS: [(&str, usize, Attempt); 22] = [
    ("members of a tree", 10_000, |n| apply(waiting("limit", n as u32 - 2))),
    ("spawned children of a tree", 20_000, |n| {
        diff(&format!("max_children = {n}"))
    }),
    ("parameters", 32, |n| {
        diff(&format!(
            "max_children = 1\nparameters = [{}]",
            list(n, |i| format!("'p{i}'"))
        ))
    }),
    ("bytes of parameters", 4 << 10, |n| {
        plain(format!("spawn /t/template c{n} --set p={}", x(n - 1)))
    }),
    ("named ports", 16, |n| {
        diff(&format!("ports = {{ {} }}", list(n, |i| format!("p{i} = 'auto'"))))
    }),
    ("services", 256, |n| {
        diff_tree(&format!("children = [{}]", list(n, service)))
    }),
    ("depth", 16, |n| {
        diff_tree(&((1..n).map(level).collect::<String>() + "command = ['x']"))
    }),
    ("characters of a name", 63, |n| {
        diff_tree(&format!("children = [{{ id = '{}', command = ['x'] }}]", x(n)))
    }),
    ("bytes of a spec file", 1 << 20, |n| {
        (DIFF.into(), diff("").1 + &"#".repeat(n - diff("").1.len()))
    }),
    ("bytes of command and env", 64 << 10, |n| {
        diff(&format!("env = {{ A = '{}' }}", x(n - 5)))
    }),
    ("dependencies", 16, |n| {
        diff(&format!("after = [{}]", list(n, |i| format!("'/other/c{i}'"))))
    }),
    ("schedules", 1_000, |n| {
        schedules(&list(n, |_| "{ cron = '@yearly' }".into()))
    }),
    ("payload of a schedule", 16 << 10, |n| {
        schedules(&format!("{{ cron = '@yearly', payload = '{}' }}", x(n)))
    }),
    ("cron expression", 256, |n| {
        schedules(&format!("{{ cron = '0 0 1 1{}*' }}", " ".repeat(n - 8)))
    }),
    ("bytes of a payload", 1 << 20, |n| {
        ("send /t/a --file input.toml".into(), x(n))
    }),
    ("bytes of a line", 1 << 20, |n| {
        ("send /t/a --lines input.toml".into(), x(n))
    }),
    ("bytes of headers", 16 << 10, |n| {
        plain(format!("send /t/a x --header h={}", x(n - 1)))
    }),
    ("bytes of an id", 256, |n| plain(format!("send /t/a x --id {}", x(n)))),
    ("days of a delay", 3_653, |n| plain(format!("send /t/a x --delay {n}d"))),
    // The second command adds one message to those of the first.
    ("messages in a mailbox", 100_000, |n| {
        (
            "send /t/b --lines input.toml".into(),
            "x\n".repeat((n - 1) % 100_000 + 1),
        )
    }),
    ("workers of a scaled pool", 9_998, |n| {
        plain(format!("scale /limit/pool {n}"))
    }),
    ("bytes of a file that is sent", 1 << 30, |n| {
        diff(&format!("files = ['{n}.bin']"))
    }),
];

const DIFF: &str = "diff input.toml";

/// Tries each limit and one more. Returns how long each refusal took, from the start of `pando` to its end.
///
/// # Panics
/// If a command fails at its limit, or is not refused with a reason above it.
pub async fn check_boundaries(cluster: &Cluster) -> Vec<Duration> {
    let child = |id, keys| format!("{{ id = '{id}', command = ['x'], place.require = ['no=where'], {keys} }}");
    let template = child("template", "max_children = 2, parameters = ['p']");
    let children = [child("a", "mailbox = {}"), child("b", "mailbox = {}"), template].join(", ");
    cluster.apply(&format!("name = 't'\nchildren = [{children}]")).await;
    for bytes in [1 << 30, (1 << 30) + 1] {
        // The file is sparse, so it takes no space.
        let file = std::fs::File::create(cluster.folder().join(format!("{bytes}.bin")));
        file.and_then(|file| file.set_len(bytes)).expect("a file");
    }
    let run = |(line, input): (String, String)| {
        std::fs::write(cluster.folder().join("input.toml"), input).expect("a file");
        let began = Instant::now();
        (
            said(&cluster.cli(&line.split(' ').collect::<Vec<_>>())),
            began.elapsed(),
        )
    };
    let mut faults = Vec::new();
    let times = LIMITS.map(|(what, limit, attempt)| {
        let (((accepted, answer), _), ((refused, why), took)) = (run(attempt(limit)), run(attempt(limit + 1)));
        println!("{what}: {why:.300}");
        if accepted != Some(0) {
            faults.push(format!("{limit} {what} ended with {accepted:?}: {answer:.500}"));
        }
        if !matches!(refused, Some(2 | 4)) || why.is_empty() {
            faults.push(format!("more than {limit} {what} ended with {refused:?}: {why:.500}"));
        }
        took
    });
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    times.into()
}

fn plain(line: String) -> (String, String) {
    (line, String::new())
}

fn apply(spec: String) -> (String, String) {
    ("apply input.toml".into(), spec)
}

/// Compares a tree of one child that has these keys.
fn diff(keys: &str) -> (String, String) {
    diff_tree(&format!("[[children]]\nid = 'c'\ncommand = ['x']\n{keys}"))
}

fn diff_tree(children: &str) -> (String, String) {
    (DIFF.into(), format!("name = 'compared'\n{children}\n"))
}

fn schedules(entries: &str) -> (String, String) {
    diff(&format!("mailbox = {{ schedule = [{entries}] }}"))
}

fn service(index: usize) -> String {
    format!(
        "{{ id = 'c{index}', command = ['x'], ports.http = 'auto', service = {} }}",
        2_000 + index
    )
}

fn level(depth: usize) -> String {
    format!("[[{}]]\nid = 'c'\n", vec!["children"; depth].join("."))
}

fn list(count: usize, entry: impl Fn(usize) -> String) -> String {
    (0..count).map(entry).collect::<Vec<_>>().join(", ")
}

fn x(bytes: usize) -> String {
    "x".repeat(bytes)
}
