//! Holds the certificate of this node. The node loads a renewed certificate from its folder without a restart.
//!
//! ```text
//!   folder ──read every 2 s──► [Renewal] ──valid, same node and CA──► Credentials   for dialling, and for TCP
//!                                  │                           └────► endpoint      for accepting QUIC
//!                                  └──anything else──► a warning; the node keeps its current certificate
//! ```
//!
//! The node compares the contents of the files, because a mounted secret may be replaced with any timestamps. A renewal
//! leaves open connections open. The guard reads the folder itself before it sends an obituary. QUIC's reset keys never
//! change while the process runs, because open connections hold tokens that were derived from them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pando_client::identity::{CERTIFICATE_FILE, Identity, IdentityError, IdentityFiles, PeerName};
use pando_client::quic::{self, Tuning};
use pando_client::replace::FileReplacement;
use quinn::Endpoint;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{debug, error, info, warn};

use crate::threads::DiskThreads;

/// The current identity of this node on the network. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Credentials {
    current: watch::Receiver<Identity>,
    cluster_id_check: super::ClusterIdCheck,
    revoked_nodes: super::RevokedNodes,
    folder: Arc<Path>,
}

/// The task that loads renewed certificates.
pub struct Renewal {
    folder: PathBuf,
    endpoint: Endpoint,
    tuning: Tuning,
    current: watch::Sender<Identity>,
    /// The files from which the current identity was loaded.
    current_files: IdentityFiles,
    /// The reason why the files in the folder are unusable, and the number of reads in a row that found it.
    last_error: Option<(String, u32)>,
    expiry_warned_at: Option<Instant>,
}

/// The result of reading the folder again.
#[derive(Debug, PartialEq, Eq)]
enum Reload {
    /// The files are those of the current identity.
    Unchanged,
    /// The files have changed, and the node now uses them.
    Renewed,
    /// The files have changed, but the node cannot use them.
    Unusable {
        why: String,
        /// Whether to log a warning now. That happens at the second read, because files may not match while they are
        /// being replaced.
        should_warn: bool,
    },
}

/// The reason why new files cannot replace the current ones.
#[derive(Debug, thiserror::Error)]
enum UnusableFiles {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "the files are for {found}, but this is {own}: replace them with the files that `pando certs renew` \
         makes for this node"
    )]
    OtherHolder { found: PeerName, own: PeerName },
    #[error(
        "another CA made the files, and the other nodes do not accept its certificates: put back the files of the \
         former CA; to change the CA, stop all nodes, replace the files on each, and start them again"
    )]
    OtherAuthority,
}

impl Credentials {
    /// Uses `identity`, which was loaded from `files` in `folder`, until [`Renewal::run`] finds new files there.
    /// `endpoint` is the QUIC endpoint that accepts connections.
    pub fn renewable(
        folder: PathBuf,
        (files, identity): (IdentityFiles, Identity),
        endpoint: Endpoint,
        tuning: Tuning,
    ) -> (Self, Renewal) {
        let (current, credentials) = watch::channel(identity);
        let credentials = Self {
            current: credentials,
            cluster_id_check: Default::default(),
            revoked_nodes: Default::default(),
            folder: folder.as_path().into(),
        };
        let last_error = None;
        let expiry_warned_at = None;
        let renewal = Renewal {
            folder,
            endpoint,
            tuning,
            current,
            current_files: files,
            last_error,
            expiry_warned_at,
        };
        (credentials, renewal)
    }

    /// Credentials that are never renewed.
    pub fn fixed(identity: Identity) -> Self {
        Self {
            current: watch::channel(identity).1,
            cluster_id_check: Default::default(),
            revoked_nodes: Default::default(),
            folder: Path::new("").into(),
        }
    }

    /// The check of cluster ids, which also knows the id of this node's cluster.
    pub fn cluster_id_check(&self) -> &super::ClusterIdCheck {
        &self.cluster_id_check
    }

    /// The certificates of nodes that this node refuses.
    pub fn revoked_nodes(&self) -> &super::RevokedNodes {
        &self.revoked_nodes
    }

    /// The identity for a handshake that begins now.
    pub fn now(&self) -> Identity {
        self.current.borrow().clone()
    }

    /// Stores a new certificate for the current key, and waits until the node uses it. Only one file changes, so a
    /// crash cannot leave a key and a certificate that do not match.
    ///
    /// The text of an error is meant to follow the name of this node in a sentence.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn install(&self, certificate: String) -> Result<(), String> {
        let folder = self.folder.clone();
        let own = self.now();
        let store = move || {
            let files = IdentityFiles::read(&folder).map(|files| files.with_certificate(&certificate));
            let identity = files
                .map_err(UnusableFiles::from)
                .and_then(|files| check_replacement(&files, &own));
            let identity = identity.map_err(|why| format!("cannot use the new certificate: {why}"))?;
            let file = folder.join(CERTIFICATE_FILE);
            FileReplacement::of(&file)
                .keeping_access(0o644)
                .write(certificate.as_bytes())
                .map_err(|error| {
                    format!(
                        "cannot write {}: {error}; let its user write there, or copy new files by hand",
                        file.display()
                    )
                })?;
            Ok::<_, String>(identity)
        };
        let new = DiskThreads::Bulk.run(store).await?;
        let mut current = self.current.clone();
        let is_in_use = current.wait_for(|current| current.certificate() == new.certificate());
        match tokio::time::timeout(POLL_INTERVAL * 3, is_in_use).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err("has stored the new certificate, but does not use it yet: look at its log".into()),
        }
    }
}

/// The identity in these files, if it can replace the current one.
fn check_replacement(files: &IdentityFiles, current: &Identity) -> Result<Identity, UnusableFiles> {
    let identity = Identity::from_files(files)?;
    if identity.own() != current.own() {
        return Err(UnusableFiles::OtherHolder {
            found: identity.own().clone(),
            own: current.own().clone(),
        });
    }
    if !identity.has_the_authority_of(current) {
        return Err(UnusableFiles::OtherAuthority);
    }
    Ok(identity)
}

impl Renewal {
    /// Polls the folder and loads each renewed certificate. This never returns.
    #[expect(clippy::disallowed_methods, reason = "on the disk threads")]
    pub async fn run(mut self) {
        loop {
            self.warn_of_expiry();
            tokio::time::sleep(POLL_INTERVAL).await;
            let folder = self.folder.clone();
            let read = DiskThreads::Read.run(move || IdentityFiles::read(&folder)).await;
            let reload = self.reload(read);
            let folder = self.folder.display();
            match reload {
                Reload::Unchanged => {}
                Reload::Renewed => {
                    let days = self.days_left();
                    info!(%folder, days, "the certificate of this node was renewed, and is used from now on");
                }
                Reload::Unusable { why, should_warn: true } => warn!(
                    %folder, why,
                    "new certificate files cannot be used: the node keeps its former certificate until they are \
                     fixed; a restart of this node would fail"
                ),
                Reload::Unusable {
                    why,
                    should_warn: false,
                } => debug!(%folder, why, "certificate files do not match"),
            }
        }
    }

    fn reload(&mut self, read: Result<IdentityFiles, IdentityError>) -> Reload {
        if read.as_ref().is_ok_and(|files| *files == self.current_files) {
            self.last_error = None;
            return Reload::Unchanged;
        }
        let current = self.current.borrow().clone();
        match read
            .map_err(UnusableFiles::from)
            .and_then(|files| Ok((check_replacement(&files, &current)?, files)))
        {
            Ok((identity, files)) => {
                // Switch the accepting side first, so that a peer that has seen the new certificate never gets the old
                // one afterwards.
                quic::accept_as(&self.endpoint, &identity, &self.tuning);
                self.current.send_replace(identity);
                self.current_files = files;
                self.last_error = None;
                self.expiry_warned_at = None;
                Reload::Renewed
            }
            Err(unusable) => {
                let why = unusable.to_string();
                let times = match &self.last_error {
                    Some((former, times)) if *former == why => times.saturating_add(1),
                    _ => 1,
                };
                self.last_error = Some((why.clone(), times));
                Reload::Unusable {
                    why,
                    should_warn: times == 2,
                }
            }
        }
    }

    fn warn_of_expiry(&mut self) {
        if self.expiry_warned_at.is_some_and(|warned| warned.elapsed() < DAY) {
            return;
        }
        let folder = self.folder.display();
        match self.left() {
            None => error!(
                %folder,
                "the certificate of this node has expired: nobody accepts a new connection with it; `pando certs \
                 renew` makes a new one, which the node loads without a restart"
            ),
            Some(left) if left < WARNED_BEFORE => {
                let days = left.as_secs() / DAY.as_secs();
                warn!(
                    %folder, days,
                    "the certificate of this node expires soon: `pando certs renew` makes a new one, which the node \
                     loads without a restart"
                );
            }
            Some(_) => return,
        }
        self.expiry_warned_at = Some(Instant::now());
    }

    /// The time until the certificate expires, or `None` if it has expired.
    fn left(&self) -> Option<Duration> {
        self.current
            .borrow()
            .valid_until()
            .duration_since(SystemTime::now())
            .ok()
    }

    fn days_left(&self) -> u64 {
        self.left().unwrap_or_default().as_secs() / DAY.as_secs()
    }
}

/// The time between two reads of the folder. Reading three small files is cheap, and an operator soon sees a renewal
/// take effect.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The node warns once a day if its certificate expires within this time.
pub const WARNED_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use pando_client::certs::Authority;
    use pando_client::identity::{CERTIFICATE_FILE, KEY_FILE, Role};
    use rustls::pki_types::CertificateDer;

    use super::*;
    use crate::transport::fixture::{Cluster, LIMIT};

    const LAN: fn() -> Tuning = Tuning::lan;

    fn read(folder: &Path) -> Result<IdentityFiles, IdentityError> {
        IdentityFiles::read(folder)
    }

    /// Creates the node `n1`, and returns its folder too.
    fn n1(cluster: &Cluster) -> (PathBuf, Credentials, Renewal) {
        let folder = cluster.folder("n1", Role::Node);
        let files = read(&folder).unwrap();
        let identity = Identity::from_files(&files).unwrap();
        let endpoint = quic::bind(&identity, "127.0.0.1:0".parse().unwrap(), &LAN())
            .unwrap()
            .endpoint;
        let (credentials, renewal) = Credentials::renewable(folder.clone(), (files, identity), endpoint, Tuning::lan());
        (folder, credentials, renewal)
    }

    /// The certificate that the endpoint presents to a node that dials it.
    async fn presented_by(renewal: &Renewal, cluster: &Cluster) -> Vec<u8> {
        let near = cluster.dialler("n2");
        let address = renewal.endpoint.local_addr().unwrap().to_string();
        let accepting = renewal.endpoint.clone();
        let accepted = tokio::spawn(async move { accepting.accept().await.unwrap().await });
        let name = near.identity.server_name(&"n1".parse().unwrap());
        let connection = quic::dial(&near.endpoint, &address, &name, LIMIT).await.unwrap();
        accepted.await.unwrap().unwrap();
        let chain = connection
            .peer_identity()
            .unwrap()
            .downcast::<Vec<CertificateDer<'static>>>()
            .unwrap();
        chain[0].to_vec()
    }

    #[tokio::test]
    async fn a_renewed_certificate_is_shown_in_both_directions_without_a_restart() {
        let cluster = Cluster::new("grove");
        let (folder, credentials, mut renewal) = n1(&cluster);
        let before = (presented_by(&renewal, &cluster).await, credentials.now().valid_until());
        assert_eq!(renewal.reload(read(&folder)), Reload::Unchanged);
        cluster.authority().with_validity(4_000 * DAY).renew(&folder).unwrap();
        assert_eq!(renewal.reload(read(&folder)), Reload::Renewed);
        assert_ne!(presented_by(&renewal, &cluster).await, before.0);
        assert!(credentials.now().valid_until() > before.1 + 300 * DAY);
        assert_eq!(renewal.reload(read(&folder)), Reload::Unchanged);
    }

    #[tokio::test]
    async fn broken_files_cause_one_warning_and_the_former_certificate_stays_in_use() {
        let cluster = Cluster::new("grove");
        let (folder, credentials, mut renewal) = n1(&cluster);
        let before = presented_by(&renewal, &cluster).await;
        let key = fs::read(folder.join(KEY_FILE)).unwrap();
        let certificate = fs::read(folder.join(CERTIFICATE_FILE)).unwrap();
        let other_key = fs::read(cluster.folder("n3", Role::Node).join(KEY_FILE)).unwrap();
        let warning = |reload: Reload| match reload {
            Reload::Unusable { why, should_warn } => (why, should_warn),
            other => panic!("{other:?}"),
        };
        for (file, broken, because) in [
            (KEY_FILE, &other_key[..], "does not match the certificate"),
            (
                CERTIFICATE_FILE,
                &certificate[..certificate.len() / 2],
                "no certificate in PEM",
            ),
        ] {
            fs::write(folder.join(file), broken).unwrap();
            let warnings: Vec<(String, bool)> = (0..3).map(|_| warning(renewal.reload(read(&folder)))).collect();
            assert!(warnings.iter().all(|(why, _)| why.contains(because)), "{warnings:?}");
            assert_eq!(
                warnings.iter().map(|(_, should_warn)| *should_warn).collect::<Vec<_>>(),
                [false, true, false]
            );
            assert_eq!(presented_by(&renewal, &cluster).await, before);
            fs::write(folder.join(KEY_FILE), &key).unwrap();
            fs::write(folder.join(CERTIFICATE_FILE), &certificate).unwrap();
            assert_eq!(renewal.reload(read(&folder)), Reload::Unchanged);
        }
        fs::remove_file(folder.join(KEY_FILE)).unwrap();
        assert!(warning(renewal.reload(read(&folder))).0.contains("there is no"));
        // Valid new files are loaded at once, even after broken ones.
        cluster.authority().renew(&folder).unwrap();
        assert_eq!(renewal.reload(read(&folder)), Reload::Renewed);
        assert_eq!(credentials.now().name().as_str(), "n1");
    }

    #[tokio::test]
    async fn the_certificate_of_another_node_and_of_another_ca_are_not_taken_over() {
        let cluster = Cluster::new("grove");
        let (_, credentials, mut renewal) = n1(&cluster);
        let why = |reload| format!("{reload:?}");
        let neighbour = why(renewal.reload(read(&cluster.folder("n2", Role::Node))));
        assert!(
            neighbour.contains("the files are for node n2") && neighbour.contains("this is node n1"),
            "{neighbour}"
        );
        let elsewhere = tempfile::tempdir().unwrap();
        let own = elsewhere.path().join("n1");
        Authority::create_or_load(elsewhere.path(), "grove")
            .unwrap()
            .issue(credentials.now().name(), Role::Node, &own)
            .unwrap();
        let foreign = why(renewal.reload(read(&own)));
        assert!(foreign.contains("another CA made the files"), "{foreign}");
    }
}
