//! A program as a user of release 0.9 (0bbb8a21) has written it. It must keep compiling and working, so never adapt it.
//!
//! With an identity folder and an endpoint, it deploys a small print shop and operates it. With one word, it is a child
//! of that shop.

use std::error::Error;
use std::future::pending;
use std::time::{Duration, SystemTime};

use pando_protocol::child::{ErrorKind, NodeClient, Request, Response};
use pando_protocol::client::Client;
use pando_protocol::client::identity::Identity;
use pando_protocol::health::{HealthCoverage, HealthLevel, HealthReport, HealthScope};
use pando_protocol::ids::Path;
use pando_protocol::job::JobAction;
use pando_protocol::left_data::LeftKind;
use pando_protocol::mail::{
    CancelReport, Cancellation, DeathKind, Leftover, Letters, MessageFilter, MessageStage, MessageStatus, NewMessage,
    Purgeable, ReportedState, Requester, StatusReport,
};
use pando_protocol::message::{Call, Change, Found, Freshness, MailChanged, Query, Reply};
use pando_protocol::package::{ImageOrigin, own_architecture};
use pando_protocol::role::Role;
use pando_protocol::spec::{ProcessSpec, RecoverPace, TreeSpec, Work};
use pando_protocol::spec_file::{self, Format, ImageName, ReadOptions};
use pando_protocol::view::{State, TreeRow};
use pando_protocol::worker::{Extensions, Failure, Incoming, TestMessage, Worker, serve};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const LIMIT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

const SHOP: &str = "/fifth";
const PRINTER: &str = "/fifth/printer";
const STUCK: &str = "/fifth/stuck";
const NOTICES: &str = "/fifth/notices";
const CLERK: &str = "/fifth/clerk";
const BROKEN: &str = "/fifth/broken";
const ARCHIVE: &str = "/fifth/archive";

const SPEC: &str = r#"
name = "fifth"
edition = 3
variables = { program = { required = true } }

[[children]]
id = "printer"
command = ["${var.program}", "printer"]
mailbox = { keep_results = "1d", on_dead_letter = "notices", max_attempts = 2, retry_delay = "10ms", handling_timeout = "5m" }

[[children]]
id = "stuck"
command = ["${var.program}", "printer"]
mailbox = { keep_results = "1d", max_crashes = 100, retry_delay = "10ms", handling_timeout = "2s" }

[[children]]
id = "notices"
command = ["${var.program}", "notices"]
mailbox = { keep_results = "1d" }
sends_to = ["printer"]

[[children]]
id = "clerk"
command = ["${var.program}", "clerk"]
cron = "0 6 29 2 *"
sends_to = ["printer"]

[[children]]
id = "broken"
command = ["false"]
intensity = { max_restarts = 0, within = "1h" }
recover = { base = "24h", cap = "24h" }
"#;

/// The second spec lacks this child.
const ARCHIVE_SPEC: &str = r#"
[[children]]
id = "archive"
command = ["sleep", "infinity"]
place = { stay = true }
stop_group = false
recover = "never"
"#;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let words: Vec<String> = std::env::args().collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [_, "printer"] => {
            let worker = Worker::connect().await?.concurrency(2);
            Ok(worker.plain_text().cancels_hangs(true).serve(printer).await?)
        }
        [_, "notices"] => Ok(serve(1, notices).await?),
        [_, "clerk"] => clerk().await,
        [program, identity, endpoint] => check_everything(program, identity, endpoint).await,
        _ => Err("expected an identity folder and an endpoint".into()),
    }
}

/// A worker for plain text. Some orders ask for a mistake.
async fn printer(message: &mut Incoming<String>) -> Result<String, Failure> {
    match message.body.as_str() {
        "pid" => Ok(std::process::id().to_string()),
        "hang" if !message.redelivered => pending().await,
        "hang" => Ok(std::process::id().to_string()),
        "jam" if message.last_attempt => Err(Failure::retry("the last sheet has jammed")),
        "jam" => Err(Failure::retry("a sheet has jammed")),
        "ink" => Err(Failure::retry_after(DAY, "the ink is empty")),
        text => Ok(format!("printed {text}")),
    }
}

#[derive(Deserialize)]
struct Notice {
    mailbox: String,
    id: String,
    last_error: Option<String>,
}

/// Prints an apology for each dead letter.
async fn notices(message: &mut Incoming<Notice>) -> Result<(), Failure> {
    let Notice {
        mailbox,
        id,
        last_error,
    } = &message.body;
    message.send(mailbox, last_error)?.id(&format!("sorry-{id}"));
    Ok(())
}

/// A job that follows and cancels its own messages.
async fn clerk() -> Outcome {
    let node = NodeClient::connect().await?;
    let id = node.send(PRINTER, NewMessage::of("poster")).await?;
    let done = wait_for("the poster", async || {
        let status = node.status(PRINTER, &id).await?;
        Ok((!status.state.is_open()).then_some(status))
    })
    .await?;
    assert_eq!(done.reply_bytes(), Some("printed poster".into()));
    assert_eq!(done.payload_bytes(), Some("poster".into()));
    let late = node.cancel(PRINTER, &id).await?;
    assert_eq!((late.cancelled, late.was), (false, ReportedState::Done));

    let id = node.send(PRINTER, NewMessage::of("ink")).await?;
    assert!(node.cancel(PRINTER, &id).await?.cancelled);
    assert_eq!(node.status(PRINTER, &id).await?.state.as_str(), "cancelled");
    // The operator has sent this message.
    assert_eq!(node.status(PRINTER, "flyer").await?.state, ReportedState::Unknown);
    Ok(())
}

async fn check_everything(program: &str, identity: &str, endpoint: &str) -> Outcome {
    check_without_cluster().await?;
    let identity = Identity::load(identity.as_ref())?;
    assert!(identity.authority_valid_until() > SystemTime::now());
    let client = Client::new(identity, vec![endpoint.to_owned()])?;
    client
        .change(Change::apply(read_spec(program)?, Leftover::Refuse), LIMIT)
        .await?;
    check_results(&client).await?;
    check_dead_letter(&client).await?;
    check_cancel(&client).await?;
    check_clerk(&client).await?;
    check_hang(&client).await?;
    check_health(&client).await?;
    check_left_data(&client, program).await?;
    client.close().await;
    println!("every check has passed");
    Ok(())
}

async fn check_without_cluster() -> Outcome {
    let outcome = TestMessage::new("jam").attempt(2).last_attempt().run(printer).await;
    assert!(format!("{:?}", outcome.err().ok_or("no jam")?).contains("the last sheet"));

    let node = NodeClient::answered_by(|request| match request {
        Request::Status { id, .. } => {
            let status = MessageStatus::new(id.clone(), 1, MessageStage::Running);
            Response::Status(Box::new(StatusReport::new(id, Some(Box::new(status)))))
        }
        Request::Cancel { id, .. } => Response::Cancel(CancelReport::new(id, Cancellation { was: None })),
        _ => Response::Error(ErrorKind::Full.because("the printer is busy")),
    });
    assert_eq!(node.status(PRINTER, "one").await?.state, ReportedState::Running);
    assert!(!node.cancel(PRINTER, "one").await?.cancelled);
    let refused = node.send(PRINTER, NewMessage::of("")).await;
    assert_eq!(refused.err().ok_or("no refusal")?.kind, ErrorKind::Full);

    let image: ImageName = "postgres:17".parse()?;
    assert!(image.has_version() && !image.is_on_loopback());
    let origin = ImageOrigin::new(image.reference(), image.digest);
    assert_eq!(origin.name, "docker.io/library/postgres:17");
    assert!(!own_architecture().is_empty());

    let extensions = Extensions::of(br#"{"type":"ready","limits":true,"withdraws":"mine"}"#);
    assert!(extensions.limits && !extensions.withdraws);
    Ok(())
}

fn parse_spec(program: &str, text: &str) -> Outcome<TreeSpec> {
    let mut options = ReadOptions::default();
    options.variables.insert("program".into(), program.into());
    let sources = spec_file::read_sources_from("shop.toml", text.as_bytes(), ".".as_ref(), &options)?;
    Ok(sources.bundle.spec)
}

fn read_spec(program: &str) -> Outcome<TreeSpec> {
    let spec = parse_spec(program, &format!("{SPEC}{ARCHIVE_SPEC}"))?;
    assert_eq!(
        spec_file::parse("copy.toml", Format::Toml, &spec_file::to_toml(&spec))?,
        spec
    );

    let policies = &spec.policies;
    assert_eq!(policies.recovery_of(&PRINTER.parse()?), Some(RecoverPace::default()));
    assert_eq!(
        policies
            .recovery_of(&BROKEN.parse()?)
            .ok_or("no recovery")?
            .pauses()
            .base,
        DAY
    );
    assert_eq!(policies.recovery_of(&ARCHIVE.parse()?), None);
    assert!(!policies.turns_update_off(&PRINTER.parse()?));
    let mailbox = process(&spec, "printer")?.mailbox.as_ref().ok_or("no mailbox")?;
    assert_eq!(mailbox.keep_results, DAY);
    assert_eq!(mailbox.on_dead_letter, Some(NOTICES.parse()?));
    assert!(process(&spec, "archive")?.stops_only_main);
    Ok(spec)
}

fn process<'s>(spec: &'s TreeSpec, id: &str) -> Outcome<&'s ProcessSpec> {
    let mut children = spec.root.children.iter();
    match &children.find(|child| child.id.as_str() == id).ok_or("no child")?.work {
        Work::Process(process) => Ok(process),
        _ => Err("no process".into()),
    }
}

async fn check_results(client: &Client) -> Outcome {
    let done = finish(client, PRINTER, "flyer", "flyer").await?;
    assert_eq!((done.stage, done.attempts), (MessageStage::Done, 1));
    assert_eq!(done.worker, Some(PRINTER.parse()?));
    assert!(done.sent.is_some() && done.ended.is_some() && !done.is_reply_dropped);
    let report = StatusReport::new("flyer".into(), Some(Box::new(done)));
    assert_eq!(report.reply.as_deref(), Some("printed flyer"));

    let admin = Requester::of_client(Role::Admin, client.name().clone());
    assert_eq!(admin, Requester::Operator);
    assert_eq!(status(client, PRINTER, "none", admin).await?, None);
    Ok(())
}

async fn check_dead_letter(client: &Client) -> Outcome {
    let dead = finish(client, PRINTER, "jam", "jam").await?;
    assert_eq!(
        (dead.stage, dead.cause),
        (MessageStage::Dead, Some(DeathKind::Attempts))
    );
    assert_eq!(dead.last_error.as_deref(), Some("the last sheet has jammed"));
    assert_eq!(dead.failures[0].why, "a sheet has jammed");
    let apology = wait_for_status(client, PRINTER, "sorry-jam", |status| status.stage.has_ended()).await?;
    assert_eq!(apology.reply, Some(r#"printed "the last sheet has jammed""#.into()));

    let letters = Letters {
        last_error: Some("last sheet".into()),
        ..Letters::default()
    };
    let errors = last_errors(client, Purgeable::Dead(letters)).await?;
    assert_eq!(errors, [("the last sheet has jammed".into(), 1)]);
    Ok(())
}

async fn check_cancel(client: &Client) -> Outcome {
    send(client, PRINTER, "delayed", "ink").await?;
    wait_for_status(client, PRINTER, "delayed", |status| status.last_error.is_some()).await?;
    let mut filter = MessageFilter::default();
    filter.last_error = Some("ink".into());
    assert_eq!(
        last_errors(client, Purgeable::Waiting(filter)).await?,
        [("the ink is empty".into(), 1)]
    );
    assert_eq!(cancel(client, "delayed").await?.was, Some(MessageStage::Waiting));

    // The next message of the key runs only after the cancelled handler has ended.
    let before = finish(client, PRINTER, "before", "pid").await?;
    send(client, PRINTER, "running", "hang").await?;
    wait_for_status(client, PRINTER, "running", |status| {
        status.stage == MessageStage::Running
    })
    .await?;
    assert!(cancel(client, "running").await?.is_cancelled());
    assert_eq!(finish(client, PRINTER, "after", "pid").await?.reply, before.reply);
    assert!(!cancel(client, "none").await?.is_cancelled());
    Ok(())
}

async fn check_clerk(client: &Client) -> Outcome {
    client
        .change(Change::Job(CLERK.parse()?, JobAction::Run), LIMIT)
        .await?;
    wait_for(CLERK, async || {
        let Found::Jobs(jobs) = read(client, Query::Jobs(Some(CLERK.parse()?))).await? else {
            return Err("no jobs".into());
        };
        assert_eq!(jobs[0].failed, 0, "{:?}", jobs[0].problem);
        Ok((jobs[0].succeeded > 0).then_some(()))
    })
    .await
}

/// With `cancels_hangs(true)`, a hang ends only its handler, so the same process gets the retry.
async fn check_hang(client: &Client) -> Outcome {
    // On a busy machine, the node may kill the worker before the handler has ended.
    for round in 0..5 {
        let before = finish(client, STUCK, &format!("pid-{round}"), "pid").await?;
        let retried = finish(client, STUCK, &format!("hang-{round}"), "hang").await?;
        assert_eq!(retried.stage, MessageStage::Done);
        assert!(!retried.failures.is_empty());
        if retried.reply == before.reply {
            return Ok(());
        }
    }
    Err("each hang has ended the worker".into())
}

async fn check_health(client: &Client) -> Outcome {
    let broken = wait_for_state(client, BROKEN, State::Failed).await?;
    let archive = wait_for_state(client, ARCHIVE, State::Running).await?;
    let shop = wait_for_state(client, SHOP, State::Running).await?;
    let report = wait_for("the failed child", async || {
        let Found::Health(report) = read(client, Query::Health(HealthScope::Tree(Some(SHOP.parse()?)))).await? else {
            return Err("no health".into());
        };
        Ok((report.of(&shop).name == "failed_child").then_some(report))
    })
    .await?;
    assert_eq!(report.of(&shop).word(), "failed child");
    assert!(!report.of(&shop).is_down(&shop));
    assert_eq!(report.of(&broken).level, HealthLevel::Critical);
    assert_eq!(report.of(&archive).level, HealthLevel::Healthy);
    assert_eq!(report.part(&HealthScope::Roots).of(&shop), report.of(&shop));
    assert_eq!(
        HealthReport::new(HealthCoverage::Nothing).of(&archive).level,
        HealthLevel::Unknown
    );
    assert_eq!(
        serde_json::to_value(report.rows_json(&[broken]))?[0]["health"],
        "failed"
    );
    Ok(())
}

/// A spec without the archive leaves its folder behind.
async fn check_left_data(client: &Client, program: &str) -> Outcome {
    let archive: Path = ARCHIVE.parse()?;
    let spec = parse_spec(program, SPEC)?;
    let Reply::Changed(changed) = client.change(Change::apply(spec, Leftover::Refuse), LIMIT).await? else {
        return Err("nothing was changed".into());
    };
    let mut left = changed.differences.iter().flat_map(|difference| &difference.left);
    let data = left.next().ok_or("no data is left")?;
    assert_eq!((&data.path, &data.what), (&archive, &LeftKind::Folder));
    wait_for("the left folder", async || {
        let call = Call::Disk {
            node: data.node.clone(),
            remove: Vec::new(),
        };
        let Reply::Disk(usage) = client.call(call, LIMIT).await? else {
            return Err("no disk".into());
        };
        let mut folders = usage.folders.iter();
        Ok(folders
            .any(|folder| folder.path == archive && folder.has_marker)
            .then_some(()))
    })
    .await
}

/// Sends a message, and waits for its end.
async fn finish(client: &Client, mailbox: &str, id: &str, order: &str) -> Outcome<MessageStatus> {
    send(client, mailbox, id, order).await?;
    wait_for_status(client, mailbox, id, |status| status.stage.has_ended()).await
}

/// Only `jam` has no key, because its dead letter would hold that key.
async fn send(client: &Client, mailbox: &str, id: &str, order: &str) -> Outcome {
    let mut message = NewMessage::of(order);
    message.id = Some(id.into());
    if order != "jam" {
        message = message.with_key("desk");
    }
    client
        .change(Change::send(mailbox.parse()?, vec![message], None), LIMIT)
        .await?;
    Ok(())
}

async fn cancel(client: &Client, id: &str) -> Outcome<Cancellation> {
    let change = Change::CancelMessage {
        of: PRINTER.parse()?,
        id: id.into(),
        by: Requester::Operator,
    };
    let Reply::Changed(changed) = client.change(change, LIMIT).await? else {
        return Err("nothing was changed".into());
    };
    match changed.mail {
        Some(MailChanged::Cancelled(cancellation)) => Ok(cancellation),
        other => Err(format!("no cancellation: {other:?}").into()),
    }
}

async fn last_errors(client: &Client, among: Purgeable) -> Outcome<Vec<(String, u64)>> {
    let of = PRINTER.parse()?;
    let Found::LastErrors(counts) = read(client, Query::LastErrors { of, among }).await? else {
        return Err("no errors".into());
    };
    assert_eq!((counts.others, counts.without_error), (0, 0));
    Ok(counts.errors)
}

async fn status(client: &Client, mailbox: &str, id: &str, by: Requester) -> Outcome<Option<MessageStatus>> {
    let (of, id) = (mailbox.parse()?, id.into());
    match read(client, Query::MessageStatus { of, id, by }).await? {
        Found::MessageStatus(status) => Ok(status.map(|status| *status)),
        other => Err(format!("no status: {other:?}").into()),
    }
}

async fn wait_for_status(
    client: &Client,
    mailbox: &str,
    id: &str,
    is_wanted: impl Fn(&MessageStatus) -> bool,
) -> Outcome<MessageStatus> {
    wait_for(id, async || {
        Ok(status(client, mailbox, id, Requester::Operator)
            .await?
            .filter(&is_wanted))
    })
    .await
}

async fn wait_for_state(client: &Client, member: &str, state: State) -> Outcome<TreeRow> {
    wait_for(member, async || {
        match read(client, Query::Tree(Some(member.parse()?))).await? {
            Found::Tree(rows) => Ok(rows.into_iter().next().filter(|row| row.state == state)),
            other => Err(format!("no tree: {other:?}").into()),
        }
    })
    .await
}

async fn read(client: &Client, query: Query) -> Outcome<Found> {
    let freshness = Freshness::Linearizable;
    match client.call(Call::Read { query, freshness }, LIMIT).await? {
        Reply::Found { found, view } => {
            assert!(!view.confirmed || view.has_leader());
            Ok(found)
        }
        other => Err(format!("nothing was found: {other:?}").into()),
    }
}

async fn wait_for<T>(what: &str, look: impl AsyncFn() -> Outcome<Option<T>>) -> Outcome<T> {
    let deadline = Instant::now() + LIMIT;
    while Instant::now() < deadline {
        if let Some(found) = look().await? {
            return Ok(found);
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(format!("waited {LIMIT:?} for {what}").into())
}
