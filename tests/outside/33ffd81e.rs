//! A program as a user of release 0.8 (33ffd81e) has written it. It must keep compiling and working, so never adapt it.
//!
//! With an identity folder and an endpoint, it deploys a small shop and operates it. With one word, it is a child of
//! that shop.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::child::{ErrorKind, NodeClient, json};
use pando_protocol::client::Client;
use pando_protocol::client::identity::Identity;
use pando_protocol::deploy::{MoveGoal, NewHome, PlannedChange};
use pando_protocol::disk::DiskUsage;
use pando_protocol::handover::{HandoverStage, HandoverStep};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::job::JobAction;
use pando_protocol::mail::{
    DeadLetterRow, DeathKind, Leftover, Letters, MessageFilter, MessageRow, NewMessage, Treatment,
};
use pando_protocol::message::{Asked, Call, Change, Found, Freshness, MailChanged, Query, Reply};
use pando_protocol::problem::{Problem, Severity};
use pando_protocol::spec::{ExecTarget, MailboxSpec, ProcessSpec, TreeSpec, Work, expand_variables};
use pando_protocol::spec_file::{self, Format, ReadOptions};
use pando_protocol::task_streams::WindowSize;
use pando_protocol::timestamp;
use pando_protocol::token::{TokenChange, TokenHash, TokenRole, new_secret};
use pando_protocol::variable_file::VariableFile;
use pando_protocol::view::{Kind, State};
use pando_protocol::worker::{Delivery, Extensions, Failure, Incoming, Worker, serve};
use tokio::time::{Instant, sleep};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const LIMIT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

const STOCK: &str = "/fourth/stock";
const STUCK: &str = "/fourth/stuck";
const DATABASE: &str = "/fourth/database";
const REPORT: &str = "/fourth/report";
const MONITOR: &str = "/fourth/monitor";

/// The error of a cancelled handler.
const GIVEN_UP: &str = "the shop has given up";

const SPEC: &str = r#"
name = "fourth"
edition = 2
zone = "Asia/Tokyo"
variables = { program = { required = true }, node = { required = true } }

[[children]]
id = "stock"
command = ["${var.program}", "stock"]
ready = { within = "5m" }
mailbox = { max_crashes = 2, handling_timeout = "5m" }
sends_to = ["stock"]

[[children]]
id = "stuck"
command = ["${var.program}", "stuck"]
mailbox = { max_crashes = 1, handling_timeout = "2s" }

[[children]]
id = "database"
command = ["sleep", "$SECONDS_TO_RUN"]
env = { SECONDS_TO_RUN = "infinity" }
expand_env = true
log_size = "64KiB"
place = { stay = true, node = "${var.node}" }

[[children]]
id = "report"
command = ["sh", "-c", "test $PANDO_SCHEDULED_FOR = 2024-02-28T21:00:00Z"]
cron = "0 6 29 2 *"

[[children]]
id = "monitor"
command = ["${var.program}", "monitor"]
cron = "0 7 29 2 *"
reads_problems = true
"#;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let words: Vec<String> = std::env::args().collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [_, "stock"] => Ok(serve(4, stock).await?),
        [_, "stuck"] => stuck().await,
        [_, "monitor"] => monitor().await,
        [program, identity, endpoint] => check_everything(program, identity, endpoint).await,
        _ => Err("expected an identity folder and an endpoint".into()),
    }
}

/// A typed actor. Each article is a key, and the state is its amount.
async fn stock(message: &mut Incoming<(String, i64), i64>) -> Result<i64, Failure> {
    match message.body.0.as_str() {
        "order" if message.attempt == 1 => return Err(Failure::retry_after(DAY, "the supplier is closed")),
        "add" | "order" => message.state += message.body.1,
        "overstep" => check_limits_of_a_handler()
            .await
            .map_err(|error| Failure::reject(error.to_string()))?,
        verb => return Err(Failure::reject(format!("no verb {verb}"))),
    }
    Ok(message.state)
}

/// Runs in the handler of the key `apples`, whose child lacks `reads_problems`.
async fn check_limits_of_a_handler() -> Outcome {
    let node = NodeClient::connect().await?;
    let own_key = node.ask(STOCK, json(&("add", 1))?.with_key("apples"), LIMIT).await;
    assert_eq!(own_key.err().ok_or("the own key has replied")?.kind, ErrorKind::Refused);
    assert_eq!(
        node.problems().await.err().ok_or("the problems are readable")?.kind,
        ErrorKind::Forbidden
    );
    Ok(())
}

/// A worker whose handler hangs until the node cancels it.
async fn stuck() -> Outcome {
    let mut worker = Worker::connect().await?.concurrency(2).timeouts();
    let cancellations = worker.cancellations();
    let handle = async |delivery: Delivery| -> Result<(), Failure> {
        if delivery.handling_timeout != Some(Duration::from_secs(2)) {
            return Err(Failure::reject("the node has not said its timeout"));
        }
        while !cancellations.contains(&delivery.message.id) {
            sleep(Duration::from_millis(10)).await;
        }
        Err(Failure::retry(GIVEN_UP))
    };
    Ok(worker.run_deliveries(&handle).await?)
}

/// A job that succeeds once its node reports the problem of the stock.
async fn monitor() -> Outcome {
    let node = NodeClient::connect().await?;
    wait_for("the problem", async || {
        let (cluster, problems) = node.problems().await?;
        assert!(!cluster.is_empty());
        Ok(problems.iter().any(|problem| problem.subject == STOCK).then_some(()))
    })
    .await
}

async fn check_everything(program: &str, identity: &str, endpoint: &str) -> Outcome {
    check_without_cluster()?;
    let client = Client::new(Identity::load(identity.as_ref())?, vec![endpoint.to_owned()])?;
    let node = wait_for("a node", async || match read(&client, Query::Nodes).await? {
        Found::Nodes(mut nodes) => Ok(nodes.pop().map(|node| node.name)),
        other => Err(format!("no nodes: {other:?}").into()),
    })
    .await?;
    client
        .change(Change::apply(read_spec(program, &node)?, Leftover::Refuse), LIMIT)
        .await?;
    send(&client, STUCK, NewMessage::of("").with_key("forever")).await?;
    check_states(&client).await?;
    check_waiting_messages(&client).await?;
    check_problems(&client).await?;
    run_job(
        &client,
        REPORT,
        JobAction::RunFor(timestamp::of_run("2024-02-29T06:00+09:00")?),
    )
    .await?;
    check_home(&client, &node).await?;
    check_disk(&client, &node).await?;
    check_tokens(&client).await?;
    check_node(&client, &node).await?;
    check_hang(&client).await?;
    client.close().await;
    println!("every check has passed");
    Ok(())
}

fn check_without_cluster() -> Outcome {
    let file = VariableFile::parse(b"# The shop\nHOST=\"north\"\n")?;
    assert!(file.warnings.is_empty());
    let value_of = |name: &str| {
        file.variables
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    };
    assert_eq!(expand_variables("${HOST}:$$1", value_of)?, "north:$1");
    assert!(expand_variables("$PORT", value_of).is_err());

    let problem = Problem::new("sold_out", STOCK, Severity::Warning, "No apples".into());
    let problem = problem.because("frost").advising("buy pears").began(Some(1));
    assert_eq!(problem.severity.as_str(), "warning");
    assert_eq!(problem.action, "buy pears");
    assert!(problem.summary().contains("No apples"));

    let extensions = Extensions::of(br#"{"type":"ready","cancels":true}"#);
    assert!(extensions.cancels && !extensions.timeouts);
    assert_eq!(MailboxSpec::of_edition_2().max_crashes, Some(3));
    assert_eq!(HandoverStage::Done { kept: 2 }.outcome(), Some(Ok(2)));

    let text = "name = 'shell'\nchildren = [{ id = 'task', command = ['sh'] }]";
    let mut shell = spec_file::parse("shell.toml", Format::Toml, text)?;
    let Work::Process(task) = &mut shell.root.children[0].work else {
        return Err("no process".into());
    };
    let target = ExecTarget::new(DATABASE.parse()?, Some(WindowSize { rows: 24, columns: 80 }));
    Arc::make_mut(task).exec = Some(Box::new(target));
    assert_eq!(shell.exec_target().ok_or("no target")?.child.as_str(), DATABASE);
    Ok(())
}

fn read_spec(program: &str, node: &NodeName) -> Outcome<TreeSpec> {
    let mut options = ReadOptions::default();
    options.variables.insert("program".into(), program.into());
    options.variables.insert("node".into(), node.to_string());
    let sources = spec_file::read_sources_from("shop.toml", SPEC.as_bytes(), ".".as_ref(), &options)?;
    assert!(sources.declared_volumes().is_empty());
    assert!(sources.check_own_files().is_ok());
    if sources.has_old_defaults {
        eprintln!("a newer edition has other defaults");
    }
    for warning in sources.bundle.warnings() {
        eprintln!("{}", warning.what);
    }
    let spec = sources.bundle.spec;
    assert_eq!(
        spec_file::parse("copy.toml", Format::Toml, &spec_file::to_toml(&spec))?,
        spec
    );
    assert_eq!(process(&spec, "stock")?.ready_within(), Some(Duration::from_secs(300)));
    assert!(process(&spec, "monitor")?.reads_problems);
    let database = process(&spec, "database")?;
    assert!(database.place.stay && database.expand_env && !database.same_port);
    assert_eq!(database.place.node.as_ref(), Some(node));
    assert_eq!(database.log_size, Some(64 << 10));
    Ok(spec)
}

fn process<'s>(spec: &'s TreeSpec, id: &str) -> Outcome<&'s ProcessSpec> {
    let child = spec
        .root
        .children
        .iter()
        .find(|child| child.id.as_str() == id)
        .ok_or("no child")?;
    let Work::Process(process) = &child.work else {
        return Err("no process".into());
    };
    Ok(process)
}

async fn check_states(client: &Client) -> Outcome {
    let states = vec![("apples".into(), "10".into()), ("pears".into(), "20".into())];
    client
        .change(
            Change::SetStates {
                of: STOCK.parse()?,
                states,
            },
            LIMIT,
        )
        .await?;
    assert_eq!(ask(client, "overstep", "apples").await?, "10");
    Ok(())
}

async fn check_waiting_messages(client: &Client) -> Outcome {
    for (key, treatment, amount) in [("apples", Treatment::Retry, "15"), ("pears", Treatment::Purge, "20")] {
        send(client, STOCK, json(&("order", 5))?.with_key(key)).await?;
        let numbers = vec![wait_for_failed_order(client, key).await?.number];
        let treated = change_mail(
            client,
            Change::TreatWaiting {
                of: STOCK.parse()?,
                numbers,
                treatment,
            },
        )
        .await?;
        assert_eq!(treated, MailChanged::Moved(1));
        assert_eq!(ask(client, "add", key).await?, amount);
    }
    Ok(())
}

async fn check_problems(client: &Client) -> Outcome {
    for key in ["plums", "figs"] {
        send(client, STOCK, json(&(key, 1))?.with_key(key)).await?;
        assert!(wait_for_dead_letter(client, STOCK, key).await?.payload.contains(key));
    }
    let stock: Path = STOCK.parse()?;
    let problem = wait_for("the problem", async || {
        match read(client, Query::Problems(Some(stock.clone()))).await? {
            Found::Problems(problems) => Ok(problems.into_iter().find(|problem| problem.kind == "dead_letters")),
            other => Err(format!("no problems: {other:?}").into()),
        }
    })
    .await?;
    assert_eq!(problem.path(), Some(stock));
    assert_eq!(problem.severity, Severity::Warning);
    run_job(client, MONITOR, JobAction::Run).await
}

async fn check_home(client: &Client, node: &NodeName) -> Outcome {
    let database: Path = DATABASE.parse()?;
    wait_for_database(client, State::Running).await?;
    let Found::Moves(staying) = read(client, Query::Moves(MoveGoal::Staying(node.clone()))).await? else {
        return Err("no moves".into());
    };
    assert!(staying.iter().any(|run| run.path == database && run.to == *node));

    client.change(Change::Stop(database.clone()), LIMIT).await?;
    wait_for_database(client, State::Stopped).await?;
    for home in [NewHome::Same, NewHome::Node(node.clone()), NewHome::Any] {
        client
            .change(Change::Planned(PlannedChange::Rehome(database.clone(), home)), LIMIT)
            .await?;
    }
    client.change(Change::Start(database), LIMIT).await?;
    wait_for_database(client, State::Running).await
}

async fn check_disk(client: &Client, node: &NodeName) -> Outcome {
    let Reply::Disk(usage) = client
        .call(
            Call::Disk {
                node: node.clone(),
                remove: Vec::new(),
            },
            LIMIT,
        )
        .await?
    else {
        return Err("no disk".into());
    };
    let DiskUsage {
        size,
        free,
        state,
        folders,
        ..
    } = *usage;
    assert!(free <= size && state > 0);
    assert!(
        folders
            .iter()
            .any(|folder| folder.path.as_str() == DATABASE && folder.inodes > 0 && !folder.is_gone)
    );

    let paths = vec!["/fourth".parse()?, DATABASE.parse()?, "/fourth/none".parse()?];
    let Found::Kinds(kinds) = read(client, Query::Kinds(paths)).await? else {
        return Err("no kinds".into());
    };
    assert_eq!(kinds, [Some(Kind::Supervisor), Some(Kind::Process), None]);
    let Found::NamedContent(named) = read(client, Query::NamedContent).await? else {
        return Err("no content".into());
    };
    assert!(named.files.is_empty() && named.packages.is_empty());
    Ok(())
}

async fn check_tokens(client: &Client) -> Outcome {
    let hash = TokenHash::of(&new_secret()?);
    let create = TokenChange::Create {
        name: "screen".parse()?,
        role: TokenRole::Viewer,
        path: None,
        days: 1,
        hash,
    };
    client.change(Change::Token(create), LIMIT).await?;
    let Found::ListedTokens(tokens) = read(client, Query::ListedTokens).await? else {
        return Err("no tokens".into());
    };
    assert_eq!(tokens[0].role, TokenRole::Viewer);
    assert_eq!(tokens[0].created_by, Some(client.name().to_string()));
    Ok(())
}

async fn check_node(client: &Client, node: &NodeName) -> Outcome {
    assert!(matches!(read(client, Query::Lease).await?, Found::Lease(lease) if !lease.is_zero()));
    let Found::AvoidedNodes(avoided) = read(client, Query::AvoidedNodes).await? else {
        return Err("no list".into());
    };
    for row in avoided {
        eprintln!("{} is avoided for {} ms: {}", row.node, row.avoided_for_ms, row.why);
    }
    let watch = Call::Handover {
        node: node.clone(),
        step: HandoverStep::Watch,
    };
    let Reply::Handover(status) = client.call(watch, LIMIT).await? else {
        return Err("no status".into());
    };
    assert_eq!(status.stage, HandoverStage::Idle);
    assert_eq!(status.running, status.guard);
    Ok(())
}

/// A cancelled handler counts against `max_crashes`.
async fn check_hang(client: &Client) -> Outcome {
    wait_for("a cancelled handler", async || {
        let letter = wait_for_dead_letter(client, STUCK, "forever").await?;
        assert_eq!(letter.cause, DeathKind::Attempts, "{}", letter.why);
        if letter.attempts.iter().any(|attempt| attempt.why.contains(GIVEN_UP)) {
            return Ok(Some(()));
        }
        // On a busy machine, the node may kill the worker before the handler has ended.
        client
            .change(
                Change::PurgeDead {
                    from: STUCK.parse()?,
                    letters: Letters::default(),
                },
                LIMIT,
            )
            .await?;
        send(client, STUCK, NewMessage::of("").with_key("forever")).await?;
        Ok(None)
    })
    .await
}

async fn run_job(client: &Client, path: &str, action: JobAction) -> Outcome {
    client.change(Change::Job(path.parse()?, action), LIMIT).await?;
    wait_for(path, async || {
        let Found::Jobs(jobs) = read(client, Query::Jobs(Some(path.parse()?))).await? else {
            return Err("no jobs".into());
        };
        assert_eq!(jobs[0].zone.as_deref(), Some("Asia/Tokyo"));
        assert_eq!(jobs[0].failed, 0, "{:?}", jobs[0].problem);
        Ok((jobs[0].succeeded > 0).then_some(()))
    })
    .await
}

/// Sends a verb with the amount 0 to a key of the stock, and returns the reply.
async fn ask(client: &Client, verb: &str, key: &str) -> Outcome<String> {
    let question = Change::ask(STOCK.parse()?, json(&(verb, 0))?.with_key(key), client.name().clone());
    let MailChanged::Sent(sent) = change_mail(client, question).await? else {
        return Err("nothing was sent".into());
    };
    let query = Query::Asked {
        of: STOCK.parse()?,
        number: sent.first,
        by: client.name().clone(),
    };
    wait_for("the reply", async || match read(client, query.clone()).await? {
        Found::Asked(Asked::Done { reply: Some(reply) }) => Ok(Some(str::from_utf8(reply.bytes())?.to_owned())),
        Found::Asked(Asked::Open { .. }) => Ok(None),
        other => Err(format!("no reply: {other:?}").into()),
    })
    .await
}

async fn send(client: &Client, mailbox: &str, message: NewMessage) -> Outcome {
    client
        .change(Change::send(mailbox.parse()?, vec![message], None), LIMIT)
        .await?;
    Ok(())
}

async fn change_mail(client: &Client, change: Change) -> Outcome<MailChanged> {
    let Reply::Changed(changed) = client.change(change, LIMIT).await? else {
        return Err("nothing was changed".into());
    };
    Ok(changed.mail.ok_or("no mailbox was changed")?)
}

async fn wait_for_database(client: &Client, state: State) -> Outcome {
    wait_for(DATABASE, async || {
        match read(client, Query::Tree(Some(DATABASE.parse()?))).await? {
            Found::Tree(rows) => Ok((rows[0].state == state).then_some(())),
            other => Err(format!("no tree: {other:?}").into()),
        }
    })
    .await
}

async fn wait_for_failed_order(client: &Client, key: &str) -> Outcome<MessageRow> {
    let mut filter = MessageFilter::default();
    filter.key = Some(key.into());
    filter.text = Some("supplier".into());
    filter.awaits_retry = true;
    let query = Query::messages(STOCK.parse()?, filter, 0, 10, true);
    wait_for("a failed order", async || match read(client, query.clone()).await? {
        Found::Messages(mut messages) => Ok(messages.pop()),
        other => Err(format!("no messages: {other:?}").into()),
    })
    .await
}

async fn wait_for_dead_letter(client: &Client, mailbox: &str, key: &str) -> Outcome<DeadLetterRow> {
    let letters = Letters {
        key: Some(key.into()),
        ..Letters::default()
    };
    let query = Query::DeadLetters {
        of: mailbox.parse()?,
        letters,
        after: 0,
        limit: 1,
        whole: true,
    };
    wait_for("a dead letter", async || match read(client, query.clone()).await? {
        Found::DeadLetters { mut letters, .. } => Ok(letters.pop()),
        other => Err(format!("no dead letters: {other:?}").into()),
    })
    .await
}

async fn read(client: &Client, query: Query) -> Outcome<Found> {
    match client
        .call(
            Call::Read {
                query,
                freshness: Freshness::Linearizable,
            },
            LIMIT,
        )
        .await?
    {
        Reply::Found { found, .. } => Ok(found),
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
