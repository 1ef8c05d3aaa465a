//! Configures TLS 1.3 with certificates of the cluster's CA on both sides, and the protocol version in ALPN.
//!
//! Each configuration names its crypto provider. None uses the process-wide default of rustls, which another library
//! could have set.

use std::io;
use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, ClientConfig, NamedGroup, RootCertStore, ServerConfig};

use super::identity::Identity;
use pando_protocol::message::{ALPN, versions_to_answer};

/// The TLS and QUIC configurations of an identity. They are built once, when the identity is loaded.
pub(super) struct Configurations {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    pub(super) quic_client: Arc<QuicClientConfig>,
    pub(super) quic_server: Arc<QuicServerConfig>,
}

/// The configuration for dialling with TLS over TCP.
pub fn client(identity: &Identity) -> Arc<ClientConfig> {
    identity.configurations().client.clone()
}

/// The configuration for accepting TLS over TCP.
pub fn server(identity: &Identity) -> Arc<ServerConfig> {
    identity.configurations().server.clone()
}

/// Whether the TLS handshake agreed on a version of Pando's protocol that this build speaks.
///
/// A handshake can succeed without such a version. Over TCP, the peer may offer no version at all. Over QUIC, a node
/// completes the handshake even for the unsupported versions in [`versions_to_answer`], so that it can tell the peer
/// why it is refused.
pub fn is_our_protocol(agreed: Option<&[u8]>) -> bool {
    agreed == Some(ALPN)
}

/// The error text for a peer that connected with the unsupported protocol version `theirs`. It names the versions of
/// both sides, so either side can show it.
pub fn versions_meet(theirs: &str) -> String {
    let ours = String::from_utf8_lossy(ALPN);
    format!(
        "the protocol versions differ: the connecting side speaks {theirs}, the accepting side speaks {ours}; run the \
         same version of pando on both sides, and on all nodes of a cluster"
    )
}

/// The error text for a handshake that failed because of the protocol version, if the peer's version is unknown.
pub fn another_version() -> String {
    let ours = String::from_utf8_lossy(ALPN);
    format!("the other side speaks another version of the protocol than {ours}: run the same version of pando on both")
}

/// Replaces the error of a TCP handshake with [`another_version`] if the protocol versions did not match.
pub fn in_words(error: io::Error) -> io::Error {
    let tls = error
        .get_ref()
        .and_then(|source| source.downcast_ref::<rustls::Error>());
    let about_versions = [
        rustls::Error::NoApplicationProtocol,
        rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol),
    ];
    if tls.is_some_and(|tls| about_versions.contains(tls)) {
        return io::Error::new(io::ErrorKind::PermissionDenied, another_version());
    }
    error
}

/// The cryptography of all connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but it is what released nodes use"
)]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The crypto provider for connections within a cluster. It prefers the key exchange X25519 and leaves out P-384, which
/// rustls would otherwise choose. P-384 is many times slower, and every `pando` command waits for a handshake.
fn cluster_provider() -> CryptoProvider {
    let mut provider = provider();
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    provider
        .kx_groups
        .sort_by_key(|group| group.name() != NamedGroup::X25519);
    provider
}

pub(super) fn configurations(
    authority: &CertificateDer<'static>,
    certificate: &CertificateDer<'static>,
    key: &PrivateKeyDer<'static>,
) -> Result<Configurations, rustls::Error> {
    let provider = Arc::new(cluster_provider());
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone())?;
    let roots = Arc::new(roots);
    let own = CertifiedKey::from_der(vec![certificate.clone()], key.clone_key(), &provider)?;
    let own = Arc::new(SingleCertAndKey::from(own));
    let client = client_config(provider.clone(), roots.clone(), own.clone())?;
    let server = server_config(provider, roots, own)?;
    let mut quic_server = server.clone();
    quic_server.alpn_protocols = versions_to_answer();
    let unfit = |_| rustls::Error::General("no cipher suite for QUIC".into());
    Ok(Configurations {
        quic_client: Arc::new(QuicClientConfig::try_from(client.clone()).map_err(unfit)?),
        quic_server: Arc::new(QuicServerConfig::try_from(quic_server).map_err(unfit)?),
        client: Arc::new(client),
        server: Arc::new(server),
    })
}

fn client_config(
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    own: Arc<SingleCertAndKey>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_client_cert_resolver(own);
    config.alpn_protocols = vec![ALPN.to_vec()];
    // Turn off session resumption. Each connection then checks the certificates again, and cannot send 0-RTT data,
    // which an attacker could replay.
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn server_config(
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    own: Arc<SingleCertAndKey>,
) -> Result<ServerConfig, rustls::Error> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone())
        .build()
        .map_err(|error: VerifierBuilderError| rustls::Error::General(error.to_string()))?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(own);
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(config)
}
