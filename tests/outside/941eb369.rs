//! A program as a user of release 941eb369 has written it. It must keep compiling and working, so never adapt it.
//!
//! With an identity folder and an endpoint, it deploys a small bank and checks what the bank does. With one word, it is a
//! child of that bank.

use std::error::Error;
use std::time::Duration;

use pando_protocol::child::{AskOptions, ErrorKind, NodeClient, json};
use pando_protocol::client::Client;
use pando_protocol::client::identity::Identity;
use pando_protocol::deploy::{HIDDEN, MoveGoal, PlannedChange};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::job::{JobAction, JobRow};
use pando_protocol::keyed::{Effects, FollowUp, KeyRow, Marks, Sending, StateChange};
use pando_protocol::mail::{DeadLetterRow, DeathKind, Leftover, Letters, NewMessage};
use pando_protocol::message::{Asked, Call, Change, Found, Freshness, MailChanged, Query, Reply};
use pando_protocol::schedule::SendTime;
use pando_protocol::spec::{TreeSpec, Work};
use pando_protocol::spec_file::{self, Format, ReadOptions};
use pando_protocol::token::{TokenChange, TokenHash, TokenRole, new_secret};
use pando_protocol::worker::{Delivery, Failure, Incoming, TestMessage, Worker, serve};
use tokio::time::{Instant, sleep};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const LIMIT: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

const ACCOUNTS: &str = "/third/accounts";
const JOURNAL: &str = "/third/journal";
const ARCHIVE: &str = "/third/archive";
const TELLER: &str = "/third/teller";
const AUDIT: &str = "/third/audit";

const SPEC: &str = r#"
name = "bank"
variables = { program = { required = true }, workers = 1, version = "1.0" }
env = { REGION = "north" }

[[children]]
id = "accounts"
command = ["${var.program}", "account"]
env = { VERSION = "${var.version}" }
count = "${var.workers}"
update = { extra = 1, healthy_for = "100ms" }
mailbox = { hold_failed_keys = true }
sends_to = ["journal"]

[[children]]
id = "journal"
command = ["${var.program}", "journal"]
mailbox = {}

[[children]]
id = "archive"
command = ["${var.program}", "journal"]
mailbox = {}

[[children]]
id = "teller"
command = ["${var.program}", "teller"]
job = true
after = ["/bank/accounts", "/bank/journal"]

[[children]]
id = "audit"
command = ["true"]
cron = "0 3 29 2 *"
zone = "Europe/Berlin"
timeout = "1h"
retries = 2

[[children]]
id = "exporter"
command = ["sleep", "infinity"]
count = "every_node"
on_disconnect = "continue"
"#;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let words: Vec<String> = std::env::args().collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [_, "account"] => Ok(serve(8, account).await?),
        [_, "journal"] => Ok(Worker::connect().await?.concurrency(2).run_deliveries(journal).await?),
        [_, "teller"] => teller().await,
        [program, identity, endpoint] => check_everything(program, identity, endpoint).await,
        _ => Err("expected an identity folder and an endpoint".into()),
    }
}

/// A typed actor. An order is a verb and an amount, and the state is the balance.
async fn account(message: &mut Incoming<(String, i64), i64>) -> Result<i64, Failure> {
    let amount = message.body.1;
    message.progress();
    match message.body.0.as_str() {
        "add" => message.state += amount,
        "add-at-second-attempt" => {
            message.state += amount;
            if message.attempt == 1 {
                return Err(Failure::retry_after(Duration::from_millis(10), "not yet"));
            }
            assert!(message.redelivered);
        }
        "pay" => {
            let receiver = message
                .headers
                .get("to")
                .ok_or_else(|| Failure::reject("no receiver"))?
                .clone();
            message.state -= amount;
            message
                .send(ACCOUNTS, ("add", amount))?
                .key(&receiver)
                .id(&format!("credit-{}", message.id));
            message
                .send(JOURNAL, amount)?
                .key(receiver)
                .header("kind", "payment")
                .expires(DAY);
        }
        "close" => message.delete_state(),
        verb => return Err(Failure::reject(format!("no verb {verb}"))),
    }
    Ok(message.state)
}

/// An actor that works with bytes. It appends each payload to its state, and schedules a copy for the archive.
async fn journal(delivery: Delivery) -> Result<Effects, Failure> {
    let mut effects = Effects::default();
    let mut lines = delivery.state.map(|state| state.bytes().to_vec()).unwrap_or_default();
    if let Some(kind) = delivery.message.headers.get("kind") {
        lines.extend(format!("{kind} ").bytes());
        let mut copy = FollowUp::new(ARCHIVE.parse()?, NewMessage::of(delivery.message.payload.clone()));
        copy.delay = DAY;
        effects.follow_ups.push(copy);
    }
    lines.extend(delivery.message.payload.bytes());
    if delivery.details.asked {
        effects.reply = Some(lines.clone().into());
    }
    effects.state = if delivery.key.is_some() {
        StateChange::Replace(lines.into())
    } else {
        StateChange::Keep
    };
    Ok(effects)
}

/// A job that sends and asks through its own node.
async fn teller() -> Outcome {
    assert_eq!(std::env::var("REGION")?, "north");
    let node = NodeClient::connect().await?;
    let mut opening = json(&("add", 100))?.with_key("alice");
    opening.id = Some("opening".into());
    assert_eq!(node.send(ACCOUNTS, opening.clone()).await?, "opening");
    let accepted = node
        .send_all(ACCOUNTS, vec![opening, json(&("add", 5))?.with_key("alice")], None)
        .await?;
    assert_eq!(accepted.ids.len(), 2);
    assert_eq!(accepted.duplicates, 1);
    let balance: i64 = node
        .ask_json(ACCOUNTS, json(&("add", 0))?.with_key("alice"), LIMIT)
        .await?;
    assert_eq!(balance, 105);

    let later = node
        .send_all(JOURNAL, vec![NewMessage::of("later")], Some(SendTime::After(DAY)))
        .await?;
    assert!(later.due.is_some());
    let mut options = AskOptions::from(LIMIT);
    options.fail_fast = true;
    let reply = node
        .ask(JOURNAL, NewMessage::of(vec![0xff, 0]).with_key("binary"), options)
        .await?;
    assert_eq!(reply.ok_or("no reply")?.bytes(), [0xff, 0]);

    let dead = node
        .ask(ACCOUNTS, NewMessage::of("no JSON"), LIMIT)
        .await
        .err()
        .ok_or("a reply")?;
    assert_eq!(dead.kind, ErrorKind::Dead, "{}", dead.text);
    let forbidden = node
        .send("/other/mailbox", NewMessage::of(""))
        .await
        .err()
        .ok_or("no refusal")?;
    assert_eq!(forbidden.kind, ErrorKind::Forbidden, "{forbidden}");
    Ok(())
}

async fn check_everything(program: &str, identity: &str, endpoint: &str) -> Outcome {
    check_handler_without_cluster().await?;
    let client = Client::new(Identity::load(identity.as_ref())?, vec![endpoint.to_owned()])?;
    client.connect().await?;
    let first = read_spec(program, "1", "1.0")?;
    deploy(&client, &first).await?;
    check_jobs(&client).await?;
    check_state_and_follow_ups(&client).await?;
    check_held_key(&client).await?;
    check_expiry(&client).await?;
    check_update(&client, &first, &read_spec(program, "2", "1.4")?).await?;
    check_access(&client).await?;
    check_cluster(&client).await?;
    client.close().await;
    println!("every check has passed");
    Ok(())
}

async fn check_handler_without_cluster() -> Outcome {
    let payment = TestMessage::new(("pay", 3)).key("alice").state(10).header("to", "bob");
    let outcome = payment
        .run(account)
        .await
        .map_err(|failure| failure.error().to_owned())?;
    assert_eq!(outcome.reply, 7);
    assert_eq!(outcome.state, Some(7));
    assert_eq!(outcome.follow_ups[0].to.as_str(), ACCOUNTS);
    assert_eq!(outcome.follow_ups[0].message.key(), Some("bob"));
    assert!(
        TestMessage::new(("add-at-second-attempt", 1))
            .key("alice")
            .attempt(2)
            .run(account)
            .await
            .is_ok()
    );
    assert!(
        TestMessage::new(("steal", 1))
            .run(account)
            .await
            .is_err_and(|failure| failure.is_rejection())
    );
    Ok(())
}

fn read_spec(program: &str, workers: &str, version: &str) -> Outcome<TreeSpec> {
    let mut options = ReadOptions::default();
    options.name = Some("third".parse()?);
    for (name, value) in [("program", program), ("workers", workers), ("version", version)] {
        options.variables.insert(name.to_owned(), value.to_owned());
    }
    let sources = spec_file::read_sources_from("bank.toml", SPEC.as_bytes(), ".".as_ref(), &options)?;
    assert!(sources.packages.is_empty());
    let spec = sources.bundle.spec;
    assert_eq!(
        spec_file::parse("copy.toml", Format::Toml, &spec_file::to_toml(&spec))?,
        spec
    );
    assert_eq!(
        spec_file::parse("copy.json", Format::Json, &spec_file::to_json(&spec).to_string())?,
        spec
    );
    assert_eq!(
        spec.cron_jobs().map(|(path, _)| path.to_string()).collect::<Vec<_>>(),
        [AUDIT]
    );
    Ok(spec)
}

async fn deploy(client: &Client, spec: &TreeSpec) -> Outcome {
    client
        .change_patiently(Change::apply(spec.clone(), Leftover::Refuse), LIMIT, LIMIT * 2)
        .await?;
    wait_for_rollout(client, spec).await
}

async fn wait_for_rollout(client: &Client, spec: &TreeSpec) -> Outcome {
    wait_for("the rollout", async || {
        let Found::Deployment(state) = read(client, Query::Deployment(Path::root(&spec.name))).await? else {
            return Err("no deployment".into());
        };
        if let Some(failure) = state.failure {
            return Err(failure.into());
        }
        assert_eq!(state.fingerprint, spec.fingerprint());
        Ok((state.settled.whole && state.turns_left == 0).then_some(()))
    })
    .await
}

async fn check_jobs(client: &Client) -> Outcome {
    let teller = wait_for_success(client, TELLER).await?;
    assert!(teller.cron.is_none() && teller.last_success.is_some() && teller.last_duration_ms.is_some());

    client
        .change(Change::Job(AUDIT.parse()?, JobAction::Pause), LIMIT)
        .await?;
    assert!(job(client, AUDIT).await?.paused);
    client
        .change(Change::Job(AUDIT.parse()?, JobAction::Resume), LIMIT)
        .await?;
    client
        .change(Change::Job(AUDIT.parse()?, JobAction::Run), LIMIT)
        .await?;
    let audit = wait_for_success(client, AUDIT).await?;
    assert_eq!(audit.zone.as_deref(), Some("Europe/Berlin"));
    assert!(!audit.paused && !audit.stopped);
    Ok(())
}

async fn check_state_and_follow_ups(client: &Client) -> Outcome {
    let mut payment = json(&("pay", 30))?.with_key("alice");
    payment.headers.insert("to".into(), "bob".into());
    assert_eq!(ask(client, payment).await?, "75");
    // The failed attempt changes nothing, so the amount counts once.
    assert_eq!(
        ask(client, json(&("add-at-second-attempt", 1))?.with_key("bob")).await?,
        "31"
    );
    let entry = wait_for("the journal", async || {
        Ok(key(client, JOURNAL, "bob").await?.filter(|row| row.messages == 0))
    });
    assert_eq!(entry.await?.state, "payment 30");
    assert_eq!(
        key(client, JOURNAL, "binary")
            .await?
            .ok_or("no key")?
            .state_base64
            .as_deref(),
        Some("/wA=")
    );
    let scheduled = Query::Scheduled {
        of: ARCHIVE.parse()?,
        after: (0, 0),
        limit: 10,
        whole: true,
    };
    let Found::Messages(copies) = read(client, scheduled).await? else {
        return Err("no messages".into());
    };
    assert_eq!(
        copies.iter().map(|copy| copy.payload.as_str()).collect::<Vec<_>>(),
        ["30"]
    );

    let page = Query::Keys {
        of: ACCOUNTS.parse()?,
        after: "alice".into(),
        limit: 10,
        whole: true,
    };
    let Found::Keys { keys, summary } = read(client, page).await? else {
        return Err("no keys".into());
    };
    assert_eq!(keys.iter().map(|row| row.key.as_str()).collect::<Vec<_>>(), ["bob"]);
    assert_eq!(keys[0].bytes, Some(2));
    assert_eq!(summary.states, 2);

    assert_eq!(ask(client, json(&("close", 0))?.with_key("bob")).await?, "0");
    assert!(key(client, ACCOUNTS, "bob").await?.is_none());
    client
        .change(
            Change::DeleteStates {
                from: JOURNAL.parse()?,
                keys: Some(vec!["bob".into()]),
            },
            LIMIT,
        )
        .await?;
    assert!(key(client, JOURNAL, "bob").await?.is_none());
    Ok(())
}

async fn check_held_key(client: &Client) -> Outcome {
    let mut theft = json(&("steal", 1))?.with_key("alice");
    theft.id = Some("theft".into());
    let sending = Sending::new(ACCOUNTS.parse()?, vec![theft, json(&("add", 5))?.with_key("alice")]);
    client.change(Change::SendWith(Box::new(sending)), LIMIT).await?;
    let letters = Letters {
        ids: vec!["theft".into()],
        ..Letters::default()
    };
    let held = wait_for("the hold", async || {
        Ok(key(client, ACCOUNTS, "alice")
            .await?
            .filter(|row| row.held_by.is_some()))
    });
    assert_eq!(held.await?.held_by.as_deref(), Some("theft"));
    let mut letter = wait_for_dead_letter(client, ACCOUNTS, &letters).await?;
    let marks = Marks::take_from(&mut letter.headers);
    assert_eq!(marks.key.as_deref(), Some("alice"));
    assert_eq!(marks.state, Some("75".into()));

    client
        .change(
            Change::PurgeDead {
                from: ACCOUNTS.parse()?,
                letters,
            },
            LIMIT,
        )
        .await?;
    assert_eq!(ask(client, json(&("add", 0))?.with_key("alice")).await?, "80");
    Ok(())
}

async fn check_expiry(client: &Client) -> Outcome {
    client.change(Change::Pause(ARCHIVE.parse()?), LIMIT).await?;
    let message = NewMessage::of("too late").expiring_after(Duration::from_millis(1));
    client
        .change(Change::send(ARCHIVE.parse()?, vec![message], None), LIMIT)
        .await?;
    let expired = Letters {
        cause: Some(DeathKind::Expired),
        ..Letters::default()
    };
    let mut letter = wait_for_dead_letter(client, ARCHIVE, &expired).await?;
    assert_eq!(letter.payload, "too late");
    assert!(Marks::take_from(&mut letter.headers).expires.is_some());
    Ok(())
}

async fn check_update(client: &Client, first: &TreeSpec, second: &TreeSpec) -> Outcome {
    let changes = spec_file::changed_values(first, second);
    let changes = changes.get(&ACCOUNTS.parse::<Path>()?).ok_or("no change")?;
    let version = changes
        .iter()
        .find(|change| change.key == "env.VERSION")
        .ok_or("no new version")?;
    assert_eq!(version.old.as_deref(), Some("\"1.0\""));
    assert_eq!(version.new.as_deref(), Some("\"1.4\""));
    deploy(client, second).await?;

    let revert = PlannedChange::RevertKeepingSizes {
        tree: first.name.clone(),
        to: Some(1),
        leftover: Leftover::Refuse,
    };
    client.change(Change::Planned(revert), LIMIT).await?;
    let mut expected = first.clone();
    expected.keep_sizes_of(second);
    wait_for_rollout(client, &expected).await?;
    let query = Query::Spec {
        tree: first.name.clone(),
        number: None,
        with_secrets: false,
    };
    let Found::Spec(current) = read(client, query).await? else {
        return Err("no spec".into());
    };
    let Work::Pool(pool) = &current.root.children[0].work else {
        return Err("no pool".into());
    };
    assert_eq!(pool.count, 2);
    assert_eq!(pool.process.env["VERSION"], HIDDEN);
    expected.hide_secrets();
    assert_eq!(*current, expected);
    assert_eq!(ask(client, json(&("add", 0))?.with_key("alice")).await?, "80");
    Ok(())
}

async fn check_access(client: &Client) -> Outcome {
    let hash = TokenHash::of(&new_secret()?);
    let path = Some("/third".parse()?);
    let create = TokenChange::Create {
        name: "night".parse()?,
        role: TokenRole::Operator,
        path,
        days: 1,
        hash,
    };
    client.change(Change::Token(create), LIMIT).await?;
    let Found::Tokens(tokens) = read(client, Query::AllTokens).await? else {
        return Err("no tokens".into());
    };
    assert_eq!(
        tokens.iter().map(|token| token.role).collect::<Vec<_>>(),
        [TokenRole::Operator]
    );

    let name: NodeName = "gone".parse()?;
    client
        .change(
            Change::Token(TokenChange::RevokeCertificates {
                name: name.clone(),
                now: 0,
            }),
            LIMIT,
        )
        .await?;
    let Found::Revocations(revoked) = read(client, Query::Revocations).await? else {
        return Err("no list".into());
    };
    assert!(revoked.iter().any(|row| row.name == name && row.until > 0));
    Ok(())
}

async fn check_cluster(client: &Client) -> Outcome {
    wait_for("the id", async || match read(client, Query::ClusterId).await? {
        Found::ClusterId(id) => Ok(id),
        other => Err(format!("no id: {other:?}").into()),
    })
    .await?;
    let Found::Nodes(nodes) = read(client, Query::Nodes).await? else {
        return Err("no nodes".into());
    };
    let exporter = Query::Tree(Some(format!("/third/exporter/{}", nodes[0].name).parse()?));
    let Found::Tree(rows) = read(client, exporter).await? else {
        return Err("no exporter".into());
    };
    assert_eq!(rows[0].node.as_ref(), Some(&nodes[0].name));
    let certificate = client
        .call(
            Call::Certificate {
                node: nodes[0].name.clone(),
                new: None,
            },
            LIMIT,
        )
        .await?;
    assert!(matches!(certificate, Reply::Certificate(bytes) if !bytes.is_empty()));
    assert!(matches!(
        read(client, Query::Moves(MoveGoal::Rebalance(None))).await?,
        Found::Moves(_)
    ));
    let troubles = Call::Read {
        query: Query::Troubles,
        freshness: Freshness::Stale,
    };
    let Reply::Found {
        found: Found::Troubles(troubles),
        ..
    } = client.call(troubles, LIMIT).await?
    else {
        return Err("no list of troubles".into());
    };
    for trouble in troubles {
        eprintln!(
            "{} on {}: {} ({})",
            trouble.kind, trouble.node, trouble.message, trouble.advice
        );
    }
    Ok(())
}

/// Asks an account, and returns its reply.
async fn ask(client: &Client, message: NewMessage) -> Outcome<String> {
    let accounts: Path = ACCOUNTS.parse()?;
    let reply = client
        .change(Change::ask(accounts.clone(), message, client.name().clone()), LIMIT)
        .await?;
    let Reply::Changed(changed) = reply else {
        return Err("nothing was changed".into());
    };
    let Some(MailChanged::Sent(sent)) = changed.mail else {
        return Err("nothing was sent".into());
    };
    let query = Query::Asked {
        of: accounts,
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

async fn key(client: &Client, mailbox: &str, key: &str) -> Outcome<Option<KeyRow>> {
    match read(
        client,
        Query::Key {
            of: mailbox.parse()?,
            key: key.into(),
        },
    )
    .await?
    {
        Found::Keys { mut keys, .. } => Ok(keys.pop()),
        other => Err(format!("no keys: {other:?}").into()),
    }
}

async fn job(client: &Client, path: &str) -> Outcome<JobRow> {
    let Found::Jobs(mut jobs) = read(client, Query::Jobs(Some(path.parse()?))).await? else {
        return Err("no jobs".into());
    };
    Ok(jobs.pop().ok_or("no job")?)
}

async fn wait_for_success(client: &Client, path: &str) -> Outcome<JobRow> {
    wait_for(path, async || {
        let row = job(client, path).await?;
        if row.failed > 0 {
            return Err(format!("{} has failed: {:?}", row.path, row.problem).into());
        }
        Ok(Some(row).filter(|row| row.succeeded > 0 && !row.active))
    })
    .await
}

async fn wait_for_dead_letter(client: &Client, mailbox: &str, letters: &Letters) -> Outcome<DeadLetterRow> {
    let query = Query::DeadLetters {
        of: mailbox.parse()?,
        letters: letters.clone(),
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
