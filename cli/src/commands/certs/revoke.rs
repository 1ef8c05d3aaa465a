//! Implements `pando certs revoke` and `pando certs revoked`, which revoke and list certificates.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use pando_client::identity::{Identity, Role};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Call, Change, Freshness, Item};
use pando_protocol::token::{Revocation, TokenChange};

use crate::connection::{Connection, Reading, with};
use crate::context::{self, Environment, Target};
use crate::exit::Failure;
use crate::output::{self, OutputFormat, Table};
use crate::{human, stderr, timestamp};

/// Revokes a name even if it looks like a typo, because the cluster has no list of all certificates.
pub async fn revoke(name: NodeName, target: &Target) -> Result<(), Failure> {
    let own = context::resolve(target, &Environment::of_process())?.identity;
    let known = with(target, async |connection| {
        connection.let_reads_wait_for_leader();
        ensure_removed(connection, &name).await?;
        let known = KnownHolders::find(connection, &own).await;
        let change = TokenChange::RevokeCertificates {
            name: name.clone(),
            now: human::now(),
        };
        connection.change(Change::Token(change)).await?;
        Ok(known)
    })
    .await?;
    // Certificates count in whole seconds. One that the next command makes must be younger than the revocation.
    tokio::time::sleep(Duration::from_secs(1)).await;
    known.warn_if_unknown(name.as_str());
    stderr::eprint_message(format_args!(
        "this covers no token: `pando token ls` shows whether {name} has created any"
    ));
    output::emit(&format!(
        "all certificates of {name} that have been made until now are revoked\n"
    ))
}

pub async fn list_revoked(reading: Reading, target: &Target) -> Result<(), Failure> {
    let read = with(target, async |connection| {
        connection.revocations(reading.freshness()).await
    })
    .await?;
    match reading.output {
        OutputFormat::Json => output::emit_json(&read.value)?,
        OutputFormat::Table if read.value.is_empty() => output::emit("no certificate is revoked\n")?,
        OutputFormat::Table => {
            let mut table = Table::new(["NAME", "MADE UNTIL"]);
            for Revocation { name, until, .. } in &read.value {
                table.row([name.as_str().into(), timestamp::to_second(*until).into()]);
            }
            output::emit(&table.render(output::wants_colour()))?;
        }
    }
    reading.judge(&read.view)
}

async fn ensure_removed(connection: &Connection, name: &NodeName) -> Result<(), Failure> {
    let step = if connection
        .members(Freshness::Linearizable)
        .await?
        .confirmed()?
        .iter()
        .any(|member| member.name == *name)
    {
        format!("run `pando cluster members remove {name}`, stop it")
    } else if connection
        .nodes(Freshness::Linearizable)
        .await?
        .confirmed()?
        .iter()
        .any(|node| node.name == *name)
    {
        "stop it".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::refused(anyhow!(
        "{name} is a node of the cluster, so it cannot be revoked yet: {step} and run `pando node remove {name}`"
    )))
}

/// The names that are known to have a certificate. There may be others.
#[derive(Default)]
struct KnownHolders {
    clients: BTreeSet<String>,
    nodes: BTreeSet<String>,
}

impl KnownHolders {
    /// Looks in the events, and in the folders beside the caller's identity. No failure here may prevent a revocation.
    async fn find(connection: &Connection, own: &Path) -> Self {
        let mut known = Self::default();
        let beside = std::fs::read_dir(own.join("..")).into_iter().flatten().flatten();
        for holder in beside.filter_map(|entry| Identity::load(&entry.path()).ok()) {
            let names = if holder.role() == Role::Node {
                &mut known.nodes
            } else {
                &mut known.clients
            };
            names.insert(holder.name().to_string());
        }
        if let Ok(mut events) = connection
            .stream(Call::Events {
                after: 0,
                last: None,
                follow: false,
            })
            .await
        {
            while let Ok(Some(item)) = events.next().await {
                let Item::Event(event) = item else { continue };
                // An author such as `token ci` is no certificate.
                known
                    .clients
                    .extend(event.by.filter(|by| by.parse::<NodeName>().is_ok()));
                known.nodes.extend(event.node.map(|node| node.to_string()));
            }
        }
        known
    }

    /// Suggests no similar name, because that may belong to an innocent holder.
    fn warn_if_unknown(&self, name: &str) {
        if !self.clients.contains(name) && !self.nodes.contains(name) {
            stderr::eprint_message(format_args!(
                "warning: check the spelling of {name}, because no event and no folder beside your identity shows a \
                 certificate of that name"
            ));
        }
    }
}
