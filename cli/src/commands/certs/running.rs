//! What `pando certs` does with a running cluster: it renews the certificates of nodes, and revokes those of people.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use pando_protocol::client::certs::Authority;
use pando_protocol::client::identity::{Identity, made_at};
use pando_protocol::ids::NodeName;
use pando_protocol::message::{Change, Freshness};
use pando_protocol::token::{Revocation, TokenChange};

use super::failure;
use crate::connection::{Connection, Read, Reading, with};
use crate::context::{self, Environment, Target};
use crate::exit::Failure;
use crate::output::{self, OutputFormat, Table};
use crate::{human, stderr, timestamp};

/// This many nodes are renewed at once. Each takes up to two seconds to use its new certificate.
const AT_ONCE: usize = 32;

/// Renews every node that answers, and fails afterwards if one did not.
pub async fn renew_nodes(authority: &Authority, target: &Target) -> Result<(), Failure> {
    with(target, async |connection| {
        let nodes = connection.nodes(Freshness::Linearizable).await?.value;
        let renew = |node| async move { (node, renew_node(authority, connection, node).await) };
        let mut renewals = stream::iter(nodes.iter().map(|row| &row.name)).map(renew).buffered(AT_ONCE);
        let mut failed = Vec::new();
        while let Some((node, renewed)) = renewals.next().await {
            match renewed {
                Ok(()) => output::emit(&format!("{:<9}  node {node}\n", "renewed"))?,
                Err(why) => {
                    _ = why.context(format!("node {node} was not renewed")).report();
                    failed.push(node.as_str());
                }
            }
        }
        match failed.is_empty() {
            true => Ok(()),
            false => Err(Failure::failed(anyhow!("run this command again once it can reach {}", failed.join(", ")))),
        }
    })
    .await
}

/// Leaves out the folders whose certificate is revoked, so that nobody gets their access back by accident. If the
/// cluster cannot be asked, perhaps because the admin's certificate has expired, only that one is kept.
pub async fn without_revoked(authority: &Authority, mut folders: Vec<PathBuf>, target: &Target) -> Vec<PathBuf> {
    let asked = with(target, async |connection| connection.revocations(Freshness::Linearizable).await).await;
    let Ok(Read { value: revoked, .. }) = asked else {
        let own =
            context::resolve(target, &Environment::of_process()).ok().and_then(|own| own.identity.canonicalize().ok());
        folders.retain(|folder| folder.canonicalize().ok() == own);
        stderr::eprint_message(
            "the revoked certificates are not known yet: run this command again for the other folders",
        );
        return folders;
    };
    folders.retain(|folder| {
        let Ok(holder) = authority.holder(folder) else { return true };
        let made = Identity::load(folder).map_or(0, |identity| made_at(&[identity.certificate().into()]));
        let is_revoked = revoked.iter().any(|one| one.name == holder.name && made <= one.until);
        if is_revoked {
            stderr::eprint_message(format_args!(
                "{} is not renewed, because its certificate is revoked",
                folder.display()
            ));
        }
        !is_revoked
    });
    folders
}

async fn renew_node(authority: &Authority, connection: &Connection, node: &NodeName) -> Result<(), Failure> {
    let shown = connection.certificate(node, None).await?;
    connection.certificate(node, Some(authority.extend(node, &shown).map_err(failure)?)).await.map(drop)
}

pub async fn revoke(name: NodeName, target: &Target) -> Result<(), Failure> {
    with(target, async |connection| {
        if connection.nodes(Freshness::Linearizable).await?.value.iter().any(|node| node.name == name) {
            return Err(Failure::refused(anyhow!(
                "{name} is a node, and the certificate of a node cannot be revoked: if its key has leaked, replace the \
                 CA as docs/security.md describes"
            )));
        }
        let change = TokenChange::RevokeCertificates { name: name.clone(), now: human::now() };
        connection.change(Change::Token(change)).await
    })
    .await?;
    // Certificates count in whole seconds. One that the next command makes must be younger than the revocation.
    tokio::time::sleep(Duration::from_secs(1)).await;
    stderr::eprint_message(format_args!(
        "this covers no certificate of a node, and no token: `pando events` shows whether {name} has created any"
    ));
    output::emit(&format!("all certificates of {name} that have been made until now are revoked\n"))
}

pub async fn list_revoked(reading: Reading, target: &Target) -> Result<(), Failure> {
    let read = with(target, async |connection| connection.revocations(reading.freshness()).await).await?;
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
