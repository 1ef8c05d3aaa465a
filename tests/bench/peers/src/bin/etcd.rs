//! Measures writes to etcd, each with a value of 100 B.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use etcd_client::{Client, ConnectOptions};
use pando_peers::{Fate, Seen, tell};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const VALUE: [u8; 100] = [b'x'; 100];
/// Keys that are written again and again.
const KEYS: u64 = 100_000;
/// Writes are counted once clients have been busy for so long.
const WARM_UP: Duration = Duration::from_secs(1);
const COUNTED: Duration = Duration::from_secs(5);
/// Clients that write while the leader goes.
const WRITERS: usize = 8;
/// For each try of one of them; then it turns to the next member.
const TRY: Duration = Duration::from_millis(200);

#[derive(Debug, Parser)]
enum Measurement {
    /// Each client writes to the leader, one value after the other.
    Writes {
        #[arg(long)]
        clients: usize,
        /// Clients share them.
        #[arg(long)]
        connections: usize,
        /// All three.
        #[arg(required = true, value_name = "URL")]
        members: Vec<String>,
    },
    /// The leader goes while eight clients write.
    Leader(Fate),
}

#[tokio::main]
async fn main() -> ExitCode {
    tell(match Measurement::parse() {
        Measurement::Writes {
            clients,
            connections,
            members,
        } => writes(clients, connections, &members).await,
        Measurement::Leader(fate) => leader_goes(&fate).await,
    })
}

async fn writes(clients: usize, connections: usize, members: &[String]) -> Result<Value> {
    let leader = &members[leader_of(members).await?];
    let mut connected = Vec::new();
    for _ in 0..connections {
        connected.push(connect(leader).await?);
    }
    let begins = Instant::now() + WARM_UP;
    let ends = begins + COUNTED;
    let mut writers = JoinSet::new();
    for nth in 0..clients {
        writers.spawn(write(connected[nth % connections].clone(), (nth as u64) << 32, ends));
    }
    let mut took = Vec::new();
    while let Some(written) = writers.join_next().await {
        let counted = written??.into_iter().filter(|(at, _)| (begins..ends).contains(at));
        took.extend(counted.map(|(_, took)| took.as_secs_f64() * 1e3));
    }
    took.sort_by(f64::total_cmp);
    let median = took.get(took.len() / 2).context("nothing was written")?;
    Ok(json!({ "per_s": took.len() as f64 / COUNTED.as_secs_f64(), "median_ms": median }))
}

/// When each write was acknowledged, and how long it took.
async fn write(mut client: Client, first: u64, ends: Instant) -> Result<Vec<(Instant, Duration)>> {
    let mut written = Vec::new();
    for number in first.. {
        let began = Instant::now();
        if began >= ends {
            break;
        }
        client
            .put((number % KEYS).to_be_bytes(), VALUE, None)
            .await
            .context("a write")?;
        written.push((Instant::now(), began.elapsed()));
    }
    Ok(written)
}

async fn leader_goes(fate: &Fate) -> Result<Value> {
    let members: Vec<String> = fate.daemons.iter().map(|daemon| daemon.url.clone()).collect();
    let leader = &fate.daemons[leader_of(&members).await?];
    let (written, mut writers) = (Seen::default(), JoinSet::new());
    let ends = fate.ends();
    for nth in 0..WRITERS {
        writers.spawn(write_to_any(members.clone(), nth, written.clone()));
    }
    let gone = fate.meets(leader, &written, ends).await?;
    writers.shutdown().await;
    Ok(json!({ "confirm_gap_ms": written.longest_gap(gone, ends) }))
}

/// Writes to one member until it fails, and then to the next.
async fn write_to_any(members: Vec<String>, nth: usize, written: Seen) {
    let mut numbers = (nth as u64) << 32..;
    for member in members.iter().cycle().skip(nth + 1) {
        let options = ConnectOptions::new().with_connect_timeout(TRY);
        let Ok(Ok(mut client)) = timeout(TRY, Client::connect([member], Some(options))).await else {
            sleep(Duration::from_millis(2)).await;
            continue;
        };
        for number in numbers.by_ref() {
            match timeout(TRY, client.put(number.to_be_bytes(), VALUE, None)).await {
                Ok(Ok(_)) => written.add(number),
                _ => break,
            }
        }
    }
}

/// Which of them leads.
///
/// # Errors
/// They do not agree on one, or not all of them are up.
async fn leader_of(members: &[String]) -> Result<usize> {
    let (mut ids, mut leaders) = (Vec::new(), Vec::new());
    for member in members {
        let status = connect(member)
            .await?
            .status()
            .await
            .with_context(|| format!("the status of {member}"))?;
        ids.push(
            status
                .header()
                .with_context(|| format!("{member} does not say who it is"))?
                .member_id(),
        );
        leaders.push(status.leader());
    }
    ensure!(
        leaders.iter().all(|leader| *leader == leaders[0]),
        "the members follow different leaders: {leaders:?}"
    );
    ids.iter().position(|id| *id == leaders[0]).context("no member leads")
}

async fn connect(member: &str) -> Result<Client> {
    Client::connect([member], None)
        .await
        .with_context(|| format!("no connection to {member}"))
}
