//! Provides TLS for `--https`.
//! A client may show a certificate of the cluster. The server's certificate can be renewed while it runs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use pando_client::identity::{CA_FILE, PeerName, Role, made_at};
use pando_client::tls::provider;
use pando_node_api::Caller;
use pando_node_host::threads::DiskThreads;
use pando_protocol::input::without_bom;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::HttpsConfig;

/// A new connection causes the files to be read again, but at most this often.
const REREAD_AFTER: Duration = Duration::from_secs(2);

/// Makes the TLS handshakes of one port.
pub(super) struct HttpsAcceptor {
    cluster: String,
    files: HttpsFiles,
    current: Mutex<(Instant, Arc<ServerConfig>)>,
}

struct HttpsFiles {
    certificate: PathBuf,
    key: PathBuf,
    clients: Arc<dyn ClientCertVerifier>,
}

impl HttpsAcceptor {
    pub(super) fn new(https: &HttpsConfig, identity: &Path, cluster: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add(certificates(&identity.join(CA_FILE))?.remove(0))?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into());
        let clients = clients.allow_unauthenticated().build()?;
        let files = HttpsFiles {
            certificate: https.certificate.clone(),
            key: https.key.clone(),
            clients,
        };
        Ok(Self {
            cluster: cluster.into(),
            current: Mutex::new((Instant::now(), files.load()?)),
            files,
        })
    }

    /// Makes a handshake, and names the holder of the client's certificate. Nodes talk to each other only over QUIC.
    pub(super) async fn accept(
        self: &Arc<Self>,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, Option<Caller>)> {
        if self.current().0.elapsed() >= REREAD_AFTER {
            self.current().0 = Instant::now();
            let own = self.clone();
            // If the disk hangs, this handshake uses the former certificate.
            _ = tokio::time::timeout(REREAD_AFTER, DiskThreads::Read.run(move || own.reload())).await;
        }
        let config = self.current().1.clone();
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let holder = PeerName::from_certificates(chain).ok();
        let holder = holder.filter(|holder| holder.cluster == self.cluster && holder.role != Role::Node);
        let caller = holder.map(|holder| Caller::certified(&holder, || made_at(chain)));
        Ok((stream, caller))
    }

    fn reload(&self) {
        match self.files.load() {
            Ok(config) => self.current().1 = config,
            Err(error) => tracing::warn!(why = format!("{error:#}"), "--https keeps its former certificate"),
        }
    }

    fn current(&self) -> MutexGuard<'_, (Instant, Arc<ServerConfig>)> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpsFiles {
    fn load(&self) -> Result<Arc<ServerConfig>> {
        let Self {
            certificate,
            key,
            clients,
        } = self;
        // The cause is left out, because it may quote the key.
        let secret = PrivateKeyDer::from_pem_slice(&read(key)?)
            .map_err(|_| anyhow!("{} holds no unencrypted private key in PEM", key.display()))?;
        let mut config = ServerConfig::builder_with_provider(provider().into())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(clients.clone())
            .with_single_cert(certificates(certificate)?, secret)
            .with_context(|| {
                format!(
                    "the key in {} does not fit the certificate in {}",
                    key.display(),
                    certificate.display()
                )
            })?;
        config.alpn_protocols = vec![b"http/1.1".into()];
        config.send_tls13_tickets = 0;
        Ok(config.into())
    }
}

/// The certificates in a file. There is at least one.
fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let chain = CertificateDer::pem_slice_iter(&read(file)?)
        .collect::<Result<Vec<_>, _>>()
        .ok();
    chain
        .filter(|chain| !chain.is_empty())
        .with_context(|| format!("{} holds no certificate in PEM", file.display()))
}

#[expect(
    clippy::disallowed_methods,
    reason = "at the start of a node, and then on the disk threads"
)]
fn read(file: &Path) -> Result<Vec<u8>> {
    let bytes = std::fs::read(file).with_context(|| format!("{} cannot be read", file.display()))?;
    Ok(without_bom(&bytes).to_vec())
}
