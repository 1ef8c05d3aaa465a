//! Carries the cluster id in a TLS handshake over TCP, for obituaries and the tunnels of services.
//!
//! The dialling node offers its id as one more application protocol. No node agrees to that protocol, so a build
//! without cluster ids ignores it.

use std::io;
use std::sync::Arc;

use pando_client::identity::Identity;
use pando_client::tls;
use pando_protocol::ids::ClusterId;
use rustls::ClientConfig;
use rustls::server::ClientHello;

const PREFIX: &str = "cluster/";

/// The settings for dialling as a node of this cluster.
pub fn client(identity: &Identity, cluster: Option<ClusterId>) -> Arc<ClientConfig> {
    let mut config = tls::client(identity);
    if let Some(id) = cluster {
        Arc::make_mut(&mut config)
            .alpn_protocols
            .push(format!("{PREFIX}{id}").into_bytes());
    }
    config
}

/// Refuses a caller that states another cluster id than `own`.
pub fn check(hello: &ClientHello<'_>, own: Option<ClusterId>) -> io::Result<()> {
    let stated = |offer: &[u8]| {
        str::from_utf8(offer)
            .ok()?
            .strip_prefix(PREFIX)?
            .parse::<ClusterId>()
            .ok()
    };
    match hello.alpn().into_iter().flatten().find_map(stated) {
        Some(theirs) if Some(theirs) != own => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("the caller has the cluster id {theirs}, and this node does not"),
        )),
        _ => Ok(()),
    }
}
