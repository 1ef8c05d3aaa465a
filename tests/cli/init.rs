//! Tests that `pando init` writes specs that run as they are, and `pando check` points to files that are not sent.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use pando_tests::cluster::{Cluster, SOON, free_socket};
use pando_tests::{needs, programs};
use tempfile::TempDir;

use super::{Ran, one_node};

/// Tells each client which files it has got. Like many an API, it has no page at `/`.
const SERVER: &str = r#"
import os, socket
print("listening")
listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
# The application is loaded here.
while True:
    with listener.accept()[0] as client:
        client.recv(9999)
        names = [os.path.join(at, name)[2:] for at, _, names in os.walk(".") for name in names]
        body = " ".join(sorted(name for name in names if not name.startswith(".pando")))
        client.send(f"HTTP/1.0 404 No\r\n\r\n{body}".encode())
"#;

struct Project(TempDir);

impl Project {
    fn with(files: &[(&str, &str)]) -> Self {
        let project = Self(tempfile::tempdir().unwrap());
        fs::create_dir(project.path("")).unwrap();
        for (name, text) in files {
            project.write(name, text);
        }
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("My Shop").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn spec(&self) -> String {
        fs::read_to_string(self.path("pando.toml")).unwrap()
    }

    fn run(&self, words: &[&str]) -> Ran {
        let mut command = Command::new(programs::folder().join("pando"));
        Ran::of(&command.args(words).current_dir(self.path("")).output().unwrap())
    }

    fn pando(&self, line: &str) -> Ran {
        self.run(&Vec::from_iter(line.split(' ')))
    }

    fn apply(&self, cluster: &Cluster) -> Ran {
        let mut command = cluster.cli_command(&["apply", "--wait"]);
        Ran::of(&command.current_dir(self.path("")).output().unwrap())
    }
}

fn answer_of(address: SocketAddr) -> String {
    let mut client = TcpStream::connect(address).unwrap();
    client.set_read_timeout(Some(SOON)).unwrap();
    client.write_all(b"GET").unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).unwrap();
    answer.lines().last().unwrap().into()
}

#[tokio::test]
async fn a_procfile_becomes_a_service_without_private_files_that_survives_a_broken_deploy() {
    if !needs::programs(&["python3"]) {
        return;
    }
    let project = Project::with(&[
        ("Procfile", "web: python3 app.py\r\nrelease: echo 'has migrated'\r\n"),
        ("app.py", SERVER),
        ("env/settings.txt", ""),
        (".git/config", ""),
        (".env", "KEY=secret"),
        (".env.local", "KEY=secret"),
        ("tools/py[3]/pyvenv.cfg", ""),
        ("db.sqlite3", ""),
        ("db.sqlite3-wal", ""),
        ("data/orders", "SQLite format 3\0"),
    ]);
    let address = free_socket();
    let ran = project.pando(&format!("init --port {}", address.port())).with_code(0);
    assert!(
        ran.stdout.contains("leaves out .git") && ran.stdout.contains("pando apply --wait"),
        "{ran:?}"
    );
    let spec = project.spec();
    assert!(spec.starts_with("edition = 4\n") && !spec.contains("retries"), "{spec}");
    // The server answers with 404, which must pass this check too.
    let alive = "alive = { http = \"/\"";
    assert!(spec.contains(alive), "{spec}");
    project.write(
        "pando.toml",
        &spec.replace(alive, &format!("{alive}, every = \"100ms\"")),
    );
    for later in ["ca/ca.key", "admin/key.pem", "n1.node", ".env-prod"] {
        project.write(later, "secret");
    }
    let cluster = one_node().await;
    project.apply(&cluster).with_code(0);
    let sent = "Procfile app.py env/settings.txt";
    assert_eq!(answer_of(address), sent);
    let logs = cluster.done(&["logs", "my-shop"]);
    assert!(logs.contains("listening") && logs.contains("has migrated"), "{logs}");

    // It listens before it fails, and fails too slowly to spend its budget, as gunicorn does.
    let broken = "import time; time.sleep(2.1); import no_such_module #";
    project.write("app.py", &SERVER.replace('#', broken));
    fs::rename(project.path("env/settings.txt"), project.path("env/\u{1b}.txt")).unwrap();
    let diff = cluster.cli_command(&["diff"]).current_dir(project.path("")).output();
    let shown = Ran::of(&diff.unwrap()).with_code(0).stdout;
    for line in ["app.py: changed", "env/settings.txt: removed", ".txt: added"] {
        assert!(shown.contains(line), "{shown}");
    }
    assert!(!shown.contains("Procfile") && !shown.contains('\u{1b}'), "{shown}");
    let ran = project.apply(&cluster).with_code(1);
    assert!(ran.stderr.contains("No module named 'no_such_module'"), "{ran:?}");
    cluster.done(&["revert", "my-shop", "--wait"]);
    assert_eq!([answer_of(address), answer_of(address)], [sent; 2]);
}

#[tokio::test]
async fn a_worker_gets_its_arguments_and_variables_as_they_were_typed() {
    let project = Project::with(&[("handle.sh", r#"printf '%s|%s|' "$1" "$A"; cat"#)]);
    let odd = r#"a "b" \n $HOME ${var.x} é'"#;
    let variable = format!("A={odd}");
    project
        .run(&["init", "--worker", "--env", &variable, "--", "sh", "handle.sh", odd])
        .with_code(0);
    let cluster = one_node().await;
    project.apply(&cluster).with_code(0);
    assert_eq!(
        cluster.done(&["ask", "my-shop/worker", "hello"]).trim(),
        format!("{odd}|{odd}|hello")
    );
}

#[test]
fn each_kind_of_program_gets_a_valid_spec() {
    for (line, expected) in [
        ("-- sleep 100", r#"command = ["sleep", "100"]"#),
        ("--cron @daily -- python3 app.py", r#"cron = "@daily""#),
        ("--port 8080 -- python3 app.py", "\nservice = 8080"),
        ("--port 8080 -- python3 fixed.py", "\nport = 8080"),
        ("--port 9000 -- python3 fixed.py", "\nport = 8080"),
        ("--port 8080 -- python3 tutorial.py", "\nport = 5000"),
        ("--port 8080 -- npm start", "\nport = 3000"),
        ("--port 8080:auto -- python3 fixed.py", "\nservice = 8080"),
        ("--port 8080:3000 -- python3 app.py", "\nport = 3000"),
        (
            "--port 8080 -- python3 -m http.server 8080",
            r#""http.server", "${PORT}"]"#,
        ),
        (
            "--port 8080 -- gunicorn -b 0.0.0.0:8000 app:app",
            r#""0.0.0.0:${PORT}""#,
        ),
        ("--port 8080 -- flask run", r#""run", "--port", "${PORT}"]"#),
        ("--port 8080:auto -- flask run", r#""--port", "${PORT}"]"#),
        (
            "--port 8080 -- proxy --to db:8080 --listen :9000",
            r#""db:8080", "--listen", ":${PORT}"]"#,
        ),
        (
            "--port 7000 --image redis:7 -- redis-server --port 7000",
            "\nport = 7000",
        ),
        ("--worker -- python3 actor.py", r#"command = ["python3", "actor.py"]"#),
        ("-- celery -A app worker", "stop_group = false"),
        ("--image postgres:17 --port 15432:5432", r#"image = "postgres:17""#),
        ("--image adminer -- -v", "{ pull = \"adminer\" }"),
    ] {
        let project = Project::with(&[
            ("app.py", SERVER),
            ("fixed.py", "PORT = 8080"),
            ("actor.py", "import pando"),
            ("tutorial.py", "app = Flask(__name__)\napp.run(debug=True)"),
            ("package.json", r#"{"scripts": {"start": "node s.js"}}"#),
            ("s.js", "server.listen(3000, done);"),
        ]);
        project.pando(&format!("init {line}")).with_code(0);
        assert!(project.spec().contains(expected), "{line}:\n{}", project.spec());
        let checked = project.pando("check").with_code(0);
        assert!(
            checked.stderr.is_empty() || line.contains("--image"),
            "{line}: {checked:?}"
        );
    }
}

#[test]
fn init_overwrites_nothing_and_writes_nothing_for_bad_input() {
    let project = Project::with(&[("app.py", "")]);
    for (line, cause) in [
        ("init", "no Procfile"),
        ("init --worker", "need a command"),
        ("init --port 0 -- a", "1 to 65535"),
        ("init --port 80 --worker -- a", "cannot be used with"),
        ("init --cron often -- a", "not a cron expression"),
        ("init --env A -- a", "NAME=VALUE"),
        ("init -- app.py", "not executable"),
        ("init -- serve $PORT", "add --port"),
    ] {
        let ran = project.pando(line).with_code(2);
        assert!(ran.stderr.contains(cause), "{line}: {ran:?}");
        assert_eq!(fs::read_dir(project.path("")).unwrap().count(), 1, "{line}");
    }
    project.write("pando.toml", "mine");
    project.pando("init -- sleep 1").with_code(1);
    assert_eq!(project.spec(), "mine");
}

#[test]
fn pando_check_warns_if_the_command_needs_a_local_file_that_the_spec_does_not_send() {
    let project = Project::with(&[("app.py", "")]);
    let unsent = r#"add files = ["app.py"]"#;
    for (keys, hint) in [
        ("command = ['python3', 'app.py']", unsent),
        ("command = ['./app.py']\ncwd = '.'", unsent),
        ("command = ['sh', '-c', 'exec gunicorn app:site']", unsent),
        (
            "command = ['./app.py']\nfiles = [{ from = '.', to = '.', exclude = '*.py' }]",
            "exclude",
        ),
        ("command = ['app.py']\nfiles = ['app.py']", "\"./app.py\""),
        ("command = ['python3', 'app.py']\nfiles = ['app.py']", ""),
        ("command = ['python3', 'app.py']\ncwd = '/srv'", ""),
    ] {
        project.write(
            "t.toml",
            &format!("edition = 3\nname = 't'\n[[children]]\nid = 'a'\n{keys}"),
        );
        let ran = project.pando("check t.toml").with_code(0);
        assert!(
            ran.stderr.contains(hint) && ran.stderr.is_empty() == hint.is_empty(),
            "{keys}: {ran:?}"
        );
    }
}

#[test]
fn a_file_of_variables_is_never_sent_with_the_project() {
    let project = Project::with(&[("prod.vars", "key=secret"), ("prod.env", "key=secret")]);
    project.pando("init -- sleep 1").with_code(0);
    project.write("pando.toml", &format!("variables.key = ''\n{}", project.spec()));
    let ran = project.pando("check --var-file prod.vars").with_code(2);
    assert!(ran.stderr.contains("add it to exclude"), "{ran:?}");
    project.pando("check --var-file prod.env").with_code(0);
}
