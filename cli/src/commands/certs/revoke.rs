//! Implements `pando certs revoke` and `pando certs revoked`, which revoke and list certificates.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use pando_client::identity::Identity;
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Change, Freshness};
use pando_protocol::token::{Revocation, TokenChange};

use crate::connection::{Connection, Reading, with};
use crate::context::{self, Environment, Target};
use crate::exit::Failure;
use crate::output::{self, OutputFormat, Table};
use crate::{human, stderr, timestamp};

/// The cluster has no list of all certificates. So `force` revokes a name even if it looks like a typo.
pub async fn revoke(name: NodeName, force: bool, target: &Target) -> Result<(), Failure> {
    let own = context::resolve(target, &Environment::of_process())?.identity;
    with(target, async |connection| {
        connection.let_reads_wait_for_leader();
        ensure_removed(connection, &name).await?;
        // The error suggests no similar name, because that may belong to an innocent holder.
        if !force && !known_holders(connection, &own).await.contains(name.as_str()) {
            return Err(Failure::refused(anyhow!(
                "nothing is revoked, because no event and no folder beside your identity shows a certificate of \
                 {name}: check the spelling, or add --force"
            )));
        }
        let change = TokenChange::RevokeCertificates {
            name: name.clone(),
            now: human::now(),
        };
        connection.change(Change::Token(change)).await
    })
    .await?;
    // Certificates count in whole seconds. One that the next command makes must be younger than the revocation.
    tokio::time::sleep(Duration::from_secs(1)).await;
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

/// The names that have a certificate, according to the events and to the folders beside the caller's identity. There may
/// be others.
async fn known_holders(connection: &Connection, own: &Path) -> BTreeSet<String> {
    let beside = std::fs::read_dir(own.join("..")).into_iter().flatten().flatten();
    let holders = beside.filter_map(|entry| Identity::load(&entry.path()).ok());
    let mut known = BTreeSet::from_iter(holders.map(|holder| holder.name().to_string()));
    for event in connection.events(0).await.unwrap_or_default() {
        known.extend(event.by);
        known.extend(event.node.map(|node| node.to_string()));
    }
    known
}
