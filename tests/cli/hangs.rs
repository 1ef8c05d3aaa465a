//! Tests real Python workers whose async handler hangs in a thread.

use pando_tests::cluster::Cluster;

use super::retries::{read, rows, start, until_count};
use super::{pando, spec_file};

/// The first attempt of "10" hangs until the file `go` exists, and "dead" always hangs. "slow" outlasts a hang.
const PROGRAM: &str = r#"
import asyncio, os, time, pando
from concurrent.futures import ThreadPoolExecutor
THREADS = ThreadPoolExecutor(2)
def note(file, text):
    with open(file, "a") as lines:
        lines.write(text + "\n")
def write(text, attempt):
    while text == "dead" or (text == "10" and attempt == 1 and not os.path.exists("go")):
        time.sleep(0.02)
    note("written", text)
async def handle(message):
    note("began-" + message.text, str(os.getpid()))
    if message.text == "slow":
        while not os.path.exists("cancelled"):
            message.progress()
            await asyncio.sleep(0.02)
        return
    try:
        await asyncio.get_running_loop().run_in_executor(THREADS, write, message.text, message.attempt)  # It hangs here.
    except asyncio.CancelledError:
        note("cancelled", "")
        raise
pando.serve(handle, concurrency=2)
"#;

async fn worker() -> Cluster {
    start("'python3'", PROGRAM, "mailbox.handling_timeout = '2s'").await
}

#[tokio::test]
async fn the_next_message_of_a_key_runs_only_after_the_thread_of_a_hung_handler_has_ended() {
    let cluster = worker().await;
    for message in ["slow", "10 --key price", "20 --key price"] {
        pando(&cluster, &format!("send t/w {message}")).with_code(0);
    }
    until_count(&cluster, "done", 3);
    let pids = read(&cluster, "began-10");
    let pids = Vec::from_iter(pids.lines());
    assert_eq!(pids.len(), 2);
    assert_eq!(read(&cluster, &format!("/proc/{}/cmdline", pids[0])), "");
    spec_file(&cluster, "go", "");
    assert_eq!(read(&cluster, "written"), "10\n20\n");
    assert_eq!(read(&cluster, "began-slow").lines().count(), 1);
}

#[tokio::test]
async fn hung_threads_do_not_pile_up_and_the_dead_letter_shows_where_they_hung() {
    let cluster = worker().await;
    pando(&cluster, "send t/w dead --id bad").with_code(0);
    until_count(&cluster, "dead", 1);
    pando(&cluster, "send t/w good").with_code(0);
    until_count(&cluster, "done", 1);
    let letter = &rows(&cluster, "dead-letters ls t/w")[0];
    assert!(letter["why"].to_string().contains("the handler hung"), "{letter}");
    let shown = pando(&cluster, "dead-letters show t/w bad").with_code(0).stdout;
    assert_eq!(shown.matches("It hangs here.").count(), 3, "{shown}");
    let history = pando(&cluster, "history t/w").with_code(0).stdout;
    assert!(history.contains("a message of /t/w hung"), "{history}");
}
