//! A program as a user of release d9f8942 has written it. It must keep compiling and working, so never adapt it.
//!
//! With an identity folder and an endpoint, it starts a pool of its own workers and talks to them. Without, it is a worker.
//!
//! Four forms of that release no longer compile: the literals of `TreeSpec`, `Call::Logs` and `FromWorker::Ready`, and a pattern
//! of `Rejection::RulesTooOld` without `..`. This program leaves them out, so it cannot ask for logs, and reads events instead.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use pando_protocol::client::identity::Identity;
use pando_protocol::client::{Client, ClientError, Producer, Receipt};
use pando_protocol::ids::Path;
use pando_protocol::mail::NewMessage;
use pando_protocol::message::{Asked, Call, Change, Changed, Found, Freshness, Item, MailChanged, Query, Reply};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{
    AutoShutdown, Backoff, ChildSpec, Command, Intensity, MailboxSpec, Pool, ProcessSpec, Restart, Strategy,
    SupervisorSpec, TreeSpec, Work,
};
use pando_protocol::spec_file::{self, Format};
use pando_protocol::worker::{Failure, Worker, WorkerError};

type Outcome = Result<(), Box<dyn Error>>;

const LIMIT: Duration = Duration::from_secs(60);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let words: Vec<String> = std::env::args().collect();
    let [program, identity, endpoint] = &words[..] else {
        return Ok(work().await?);
    };
    let client = Arc::new(Client::new(Identity::load(identity.as_ref())?, vec![endpoint.clone()])?);
    let pool: Path = "/first/pool".parse()?;
    client.change(Change::Apply(spec(program)?), LIMIT).await?;
    send_and_ask(&client, &pool).await?;
    read(&client, &pool).await?;
    let refusal = client
        .change(Change::Stop("/first/none".parse()?), LIMIT)
        .await
        .err()
        .ok_or("no refusal")?;
    println!("{}", describe(&refusal));
    client.close().await;
    Ok(())
}

async fn work() -> Result<(), WorkerError> {
    let worker = Worker::connect().await?.starts(true).prefetch(10).concurrency(2);
    let work = worker.run(async |message| {
        let text = str::from_utf8(message.payload.bytes()).map_err(Failure::reject)?;
        println!("got {text}");
        if text.is_empty() {
            Err(Failure::retry("the message is empty"))
        } else {
            Ok(text.to_uppercase())
        }
    });
    work.await
}

async fn send_and_ask(client: &Arc<Client>, pool: &Path) -> Outcome {
    let message = |text: &str| NewMessage {
        id: None,
        headers: Default::default(),
        payload: text.as_bytes().to_vec().into(),
    };
    let Receipt { number: _, known } = Producer::new(client.clone(), pool.clone(), LIMIT)
        .send(message("first"))
        .await?;
    println!("known: {known}");
    let ask = Change::Send {
        to: pool.clone(),
        messages: vec![message("second")],
        asks: Some(client.name().clone()),
    };
    let Reply::Changed(Changed {
        mail: Some(MailChanged::Sent(sent)),
        ..
    }) = client.change(ask, LIMIT).await?
    else {
        return Err("the message was not sent".into());
    };
    loop {
        let query = Query::Asked {
            of: pool.clone(),
            number: sent.first,
            by: client.name().clone(),
        };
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
            Reply::Found {
                found: Found::Asked(Asked::Done { reply: Some(reply) }),
                view: _,
            } => {
                println!("reply: {}", str::from_utf8(reply.bytes())?);
                return Ok(());
            }
            Reply::Found {
                found: Found::Asked(Asked::Open { attempts: _, last: _ }),
                view: _,
            } => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            other => return Err(format!("no reply: {other:?}").into()),
        }
    }
}

fn spec(program: &str) -> Result<TreeSpec, Box<dyn Error>> {
    let mut process = ProcessSpec::new(Command {
        program: program.into(),
        args: vec!["work".into()],
    });
    process.mailbox = Some(MailboxSpec {
        prefetch: 10,
        ..MailboxSpec::default()
    });
    let intensity = Intensity::Limited {
        max_restarts: 5,
        within: Duration::from_secs(10),
    };
    let work = Work::Pool(Pool {
        count: 1,
        intensity,
        process: Arc::new(process),
    });
    let pool = ChildSpec {
        id: "pool".parse()?,
        restart: Restart::Permanent,
        backoff: Backoff::default(),
        significant: false,
        work,
    };
    let root = SupervisorSpec {
        strategy: Strategy::OneForOne,
        intensity: Intensity::Unlimited,
        auto_shutdown: AutoShutdown::Never,
        colocate: false,
        children: vec![pool],
    };
    let text = "name = 'first'\n[[children]]\nid = 'a'\ncommand = ['true']";
    let mut spec = spec_file::parse("first.toml", Format::Toml, text)?;
    spec.root = root;
    spec.check().map_err(|mistakes| format!("{mistakes:?}"))?;
    Ok(spec)
}

async fn read(client: &Client, pool: &Path) -> Outcome {
    let mut items = client
        .stream(Call::Events {
            after: 0,
            last: None,
            follow: false,
        })
        .await?;
    while let Some(item) = items.next().await? {
        match item {
            Item::Event(event) if event.path.as_ref() == Some(pool) => println!("event: {}", event.kind),
            Item::Log(line) => println!("log of {}: {}", line.node, line.line),
            _ => {}
        }
    }
    Ok(())
}

fn describe(error: &ClientError) -> String {
    match error {
        ClientError::Refused(Rejection::NoSuchPath { path, nearest: _ }) => format!("no such path: {path}"),
        ClientError::Refused(Rejection::BadSpec { tree, mistakes }) => {
            format!("{tree} has {} mistakes", mistakes.len())
        }
        ClientError::Refused(Rejection::NoLeader { waited, why }) => format!("no leader for {waited:?}: {why}"),
        ClientError::Refused(Rejection::MailboxFull { path, why }) => format!("{path} is full: {why}"),
        ClientError::Refused(Rejection::Forbidden { needed, yours }) => format!("{yours} is not {needed}"),
        ClientError::Refused(Rejection::Unknown) => "the outcome is unknown".into(),
        ClientError::Refused(Rejection::RulesTooOld { what, needed, .. }) => format!("{what} needs version {needed}"),
        ClientError::Unreachable { tried } => format!("tried {} nodes", tried.len()),
        ClientError::TimedOut { endpoint, limit } => format!("{endpoint} took more than {limit:?}"),
        other => other.to_string(),
    }
}
