//! Defines the identity of a process. Its certificate gives it a name and a role in the cluster whose CA signed it.
//!
//! ```text
//!   ca.pem cert.pem key.pem ──► IdentityFiles ──► Identity ──► TLS configurations      certificate of a peer ──► PeerName
//! ```
//!
//! A certificate names its holder as `<name>.<role>.<cluster>.pando`. The certificate of a node also carries
//! `node.<cluster>.pando`, which a client verifies if it knows only an address.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use ring::hmac;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use super::tls::{self, Configurations};
use pando_protocol::ids::NodeName;
pub use pando_protocol::role::Role;

/// The file of the cluster's CA certificate in an identity's folder.
pub const CA_FILE: &str = "ca.pem";
/// The file of the holder's certificate.
pub const CERTIFICATE_FILE: &str = "cert.pem";
/// The file of the holder's private key.
pub const KEY_FILE: &str = "key.pem";
/// A certificate is valid from this long before it was made, so that a clock that is behind does no harm.
pub(super) const BACKDATED: Duration = Duration::from_secs(24 * 3600);

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerName {
    /// The name of the node, person or program.
    pub name: NodeName,
    /// The role of the holder.
    pub role: Role,
    /// The cluster to which the holder belongs.
    pub cluster: String,
}

/// Why a peer's certificate gives no name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NamelessPeer {
    /// There is no certificate.
    #[error("the peer showed no certificate")]
    NoCertificate,
    /// The certificate has no name in Pando's form. These are the names that it has.
    #[error("the peer's certificate names {0:?}, expected <name>.<role>.<cluster>.pando")]
    NoName(Vec<String>),
}

impl PeerName {
    /// The peer of a connection, from the certificate that was verified when it was made.
    pub fn of(connection: &quinn::Connection) -> Result<Self, NamelessPeer> {
        let shown = connection
            .peer_identity()
            .and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
        Self::from_certificates(shown.as_deref().map(Vec::as_slice).unwrap_or_default())
    }

    /// The holder of the first certificate in a chain.
    pub fn from_certificates(chain: &[CertificateDer<'_>]) -> Result<Self, NamelessPeer> {
        let own = chain.first().ok_or(NamelessPeer::NoCertificate)?;
        let names = dns_names(own);
        names
            .iter()
            .find_map(|name| Self::parse(name))
            .ok_or(NamelessPeer::NoName(names))
    }

    /// The DNS name of the holder in certificates.
    pub fn dns_name(&self) -> String {
        format!("{}.{}.{}.pando", self.name, self.role, self.cluster)
    }

    /// The name of the holder, if it is a node.
    pub fn node(&self) -> Option<&NodeName> {
        (self.role == Role::Node).then_some(&self.name)
    }

    fn parse(dns_name: &str) -> Option<Self> {
        let mut labels = dns_name.split('.');
        let name = labels.next()?.parse().ok()?;
        let role = Role::from_word(labels.next()?)?;
        let cluster = labels.next()?.to_owned();
        let ends = labels.next() == Some("pando") && labels.next().is_none();
        ends.then_some(Self { name, role, cluster })
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of cluster {}", self.role, self.name, self.cluster)
    }
}

/// The DNS name that all nodes of `cluster` share. A client verifies it if it does not know which node has an address.
pub fn any_node(cluster: &str) -> String {
    format!("node.{cluster}.pando")
}

/// The certificate and key of this process. It is cheap to clone.
#[derive(Clone)]
pub struct Identity(Arc<Parts>);

struct Parts {
    own: PeerName,
    authority: CertificateDer<'static>,
    certificate: CertificateDer<'static>,
    valid_until: SystemTime,
    configurations: Configurations,
    /// The HMAC key with which [`Identity::derive`] derives secrets from the private key.
    derivation: hmac::Key,
}

/// The unchecked contents of the CA, certificate and key files in an identity's folder. Comparing two values shows
/// whether the files have changed. The type does not implement `Debug`, because it holds the private key.
#[derive(Clone, PartialEq, Eq)]
pub struct IdentityFiles {
    folder: PathBuf,
    authority: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl IdentityFiles {
    /// Reads `ca.pem`, `cert.pem` and `key.pem` from a folder.
    pub fn read(folder: &Path) -> Result<Self, IdentityError> {
        Ok(Self {
            folder: folder.to_owned(),
            authority: read(&folder.join(CA_FILE))?,
            certificate: read(&folder.join(CERTIFICATE_FILE))?,
            key: read(&folder.join(KEY_FILE))?,
        })
    }

    /// Builds the value from PEM texts instead of reading files. Error messages name `origin` as the folder of the
    /// files.
    pub fn new(origin: &Path, authority: &str, certificate: &str, key: &str) -> Self {
        Self {
            folder: origin.to_owned(),
            authority: authority.into(),
            certificate: certificate.into(),
            key: key.into(),
        }
    }

    /// The same files with another certificate, in PEM.
    pub fn with_certificate(self, certificate: &str) -> Self {
        Self {
            certificate: certificate.into(),
            ..self
        }
    }
}

/// Why an identity cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file does not exist.
    #[error("there is no {}: `pando certs` makes certificates; or name another folder of certificates", .0.display())]
    Missing(PathBuf),
    /// A file exists, but cannot be read.
    #[error("{} cannot be read: check who owns it and that this user may read it", .file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A file does not have the expected content.
    #[error("{} holds no {expected} in PEM: make it again with `pando certs`", .file.display())]
    NotPem {
        /// The file.
        file: PathBuf,
        /// The content that was expected.
        expected: &'static str,
    },
    /// The certificate has expired.
    #[error("the certificate in {} has expired: `pando certs renew` makes a new one", .0.display())]
    Expired(PathBuf),
    /// The certificate is not valid yet.
    #[error("the certificate in {} is not valid yet: check the clock of this machine", .0.display())]
    NotYetValid(PathBuf),
    /// Another CA made the certificate.
    #[error(
        "the certificate in {} was not made by the CA in {}: take all three files from one run of `pando certs`",
        .certificate.display(), .authority.display()
    )]
    OtherAuthority {
        /// The certificate's file.
        certificate: PathBuf,
        /// The CA's file.
        authority: PathBuf,
    },
    /// The key belongs to another certificate.
    #[error(
        "the key in {} does not match the certificate in {}: take both from one run of `pando certs`",
        .key.display(), .certificate.display()
    )]
    KeyDoesNotFit {
        /// The key's file.
        key: PathBuf,
        /// The certificate's file.
        certificate: PathBuf,
    },
    /// The certificate is not one of Pando's.
    #[error(
        "the certificate in {} names {names:?}, expected <name>.<role>.<cluster>.pando with the role {}: make it with \
         `pando certs`",
        .file.display(), Vec::from_iter(Role::KNOWN.iter().map(|role| role.as_str())).join(", ")
    )]
    Nameless {
        /// The certificate's file.
        file: PathBuf,
        /// The DNS names in the certificate.
        names: Vec<String>,
    },
    /// The TLS library refuses the files.
    #[error("the certificates in {} cannot be used: {why}", .folder.display())]
    Unusable {
        /// The folder.
        folder: PathBuf,
        /// The error of the TLS library.
        why: String,
    },
}

impl Identity {
    /// Reads `ca.pem`, `cert.pem` and `key.pem` from a folder and checks that they belong together and are valid now.
    pub fn load(folder: &Path) -> Result<Self, IdentityError> {
        Self::from_files(&IdentityFiles::read(folder)?)
    }

    /// Builds an identity from the contents of the CA, certificate and key files. It checks that they belong together
    /// and are valid now.
    pub fn from_files(files: &IdentityFiles) -> Result<Self, IdentityError> {
        let folder = files.folder.as_path();
        let file = |name: &str| folder.join(name);
        let authority = certificate(&files.authority, &file(CA_FILE))?;
        let certificate = certificate(&files.certificate, &file(CERTIFICATE_FILE))?;
        let key = PrivateKeyDer::from_pem_slice(&files.key).map_err(|e| not_pem(&file(KEY_FILE), "private key", &e))?;
        verify(&authority, &certificate, folder, SystemTime::now())?;
        let valid_until = end_of(&certificate);
        let own =
            PeerName::from_certificates(std::slice::from_ref(&certificate)).map_err(|_| IdentityError::Nameless {
                file: file(CERTIFICATE_FILE),
                names: dns_names(&certificate),
            })?;
        let configurations = tls::configurations(&authority, &certificate, &key).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => IdentityError::KeyDoesNotFit {
                key: file(KEY_FILE),
                certificate: file(CERTIFICATE_FILE),
            },
            other => IdentityError::Unusable {
                folder: folder.to_owned(),
                why: other.to_string(),
            },
        })?;
        let derivation = hmac::Key::new(hmac::HMAC_SHA256, key.secret_der());
        Ok(Self(Arc::new(Parts {
            own,
            authority,
            certificate,
            valid_until,
            configurations,
            derivation,
        })))
    }

    /// The holder of the certificate.
    pub fn own(&self) -> &PeerName {
        &self.0.own
    }

    /// The name in the certificate.
    pub fn name(&self) -> &NodeName {
        &self.0.own.name
    }

    /// The role in the certificate.
    pub fn role(&self) -> Role {
        self.0.own.role
    }

    /// The cluster in the certificate.
    pub fn cluster(&self) -> &str {
        &self.0.own.cluster
    }

    /// When the certificate expires, by the wall clock.
    pub fn valid_until(&self) -> SystemTime {
        self.0.valid_until
    }

    /// When the CA expires, by the wall clock.
    pub fn authority_valid_until(&self) -> SystemTime {
        end_of(&self.0.authority)
    }

    /// The certificate, in DER.
    pub fn certificate(&self) -> &[u8] {
        &self.0.certificate
    }

    /// Whether the same CA issued both identities.
    pub fn has_the_authority_of(&self, other: &Self) -> bool {
        self.0.authority == other.0.authority
    }

    /// The DNS name of the node `name` in the same cluster. Dialling with it verifies that this node answers.
    pub fn server_name(&self, name: &NodeName) -> String {
        PeerName {
            name: name.clone(),
            role: Role::Node,
            cluster: self.cluster().to_owned(),
        }
        .dns_name()
    }

    /// The certificate of the CA.
    pub(super) fn authority(&self) -> &CertificateDer<'static> {
        &self.0.authority
    }

    /// Derives a secret for `purpose`. Every process with this private key gets the same one.
    pub(super) fn derive(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&self.0.derivation, purpose.as_bytes());
        tag.as_ref().try_into().expect("a tag of HMAC-SHA-256 has 32 bytes")
    }

    pub(super) fn configurations(&self) -> &Configurations {
        &self.0.configurations
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identity({})", self.0.own)
    }
}

/// The DNS names in a certificate. The list is empty if the certificate cannot be parsed.
pub(super) fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    EndEntityCert::try_from(certificate)
        .map(|parsed| parsed.valid_dns_names().map(str::to_owned).collect())
        .unwrap_or_default()
}

pub(super) fn read_certificate(file: &Path) -> Result<CertificateDer<'static>, IdentityError> {
    certificate(&read(file)?, file)
}

fn certificate(pem: &[u8], file: &Path) -> Result<CertificateDer<'static>, IdentityError> {
    CertificateDer::from_pem_slice(pem).map_err(|e| not_pem(file, "certificate", &e))
}

pub(super) fn read(file: &Path) -> Result<Vec<u8>, IdentityError> {
    std::fs::read(file)
        .map(|bytes| pando_protocol::input::without_bom(&bytes).to_vec())
        .map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => IdentityError::Missing(file.to_owned()),
            _ => IdentityError::Unreadable {
                file: file.to_owned(),
                source,
            },
        })
}

// The parser's error is discarded, because it may quote bytes of a private key.
fn not_pem(file: &Path, expected: &'static str, _: &pem::Error) -> IdentityError {
    IdentityError::NotPem {
        file: file.to_owned(),
        expected,
    }
}

/// When a certificate expires. It is the Unix epoch if the certificate cannot be parsed.
pub(super) fn end_of(certificate: &CertificateDer<'_>) -> SystemTime {
    UNIX_EPOCH + validity(certificate).map_or(Duration::ZERO, |[_, end]| end)
}

/// When the first certificate of a chain was made, in milliseconds since the Unix epoch. It is 0 if that is unknown.
pub fn made_at(chain: &[CertificateDer<'_>]) -> u64 {
    let validity = chain.first().and_then(validity);
    validity.map_or(0, |[start, _]| (start + BACKDATED).as_secs() * 1000)
}

/// The first and the last moment at which a certificate is valid, since the Unix epoch.
fn validity(certificate: &CertificateDer<'_>) -> Option<[Duration; 2]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let times = [parsed.validity().not_before, parsed.validity().not_after];
    Some(times.map(|time| Duration::from_secs(time.timestamp().try_into().unwrap_or_default())))
}

/// When the certificate of a connection's peer was made, in milliseconds since the Unix epoch. It is 0 if that is
/// unknown.
pub fn peer_made_at(connection: &quinn::Connection) -> u64 {
    let shown = connection
        .peer_identity()
        .and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
    shown.map_or(0, |chain| made_at(&chain))
}

/// Checks that `authority` issued `certificate`, and that the certificate is valid at `at`. Errors name `folder` as
/// their location.
pub(super) fn verify(
    authority: &CertificateDer<'_>,
    certificate: &CertificateDer<'_>,
    folder: &Path,
    at: SystemTime,
) -> Result<(), IdentityError> {
    let unusable = |file: &str, why: String| IdentityError::Unusable {
        folder: folder.join(file),
        why,
    };
    let anchor = webpki::anchor_from_trusted_cert(authority).map_err(|e| unusable(CA_FILE, e.to_string()))?;
    let parsed = EndEntityCert::try_from(certificate).map_err(|e| unusable(CERTIFICATE_FILE, e.to_string()))?;
    let at = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let verified = parsed.verify_for_usage(
        webpki::ALL_VERIFICATION_ALGS,
        std::slice::from_ref(&anchor),
        &[],
        UnixTime::since_unix_epoch(at),
        KeyUsage::client_auth(),
        None,
        None,
    );
    let file = folder.join(CERTIFICATE_FILE);
    verified.map(drop).map_err(|error| match error {
        webpki::Error::CertExpired { .. } => IdentityError::Expired(file),
        webpki::Error::CertNotValidYet { .. } => IdentityError::NotYetValid(file),
        webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => IdentityError::OtherAuthority {
            certificate: file,
            authority: folder.join(CA_FILE),
        },
        other => unusable(CERTIFICATE_FILE, other.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certs::Authority;

    fn issued(name: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::create_or_load(folder.path(), "grove").unwrap();
        let own = folder.path().join(name);
        authority.issue(&name.parse().unwrap(), Role::Node, &own).unwrap();
        (folder, own)
    }

    #[test]
    fn a_name_has_exactly_four_labels_and_a_known_role() {
        let name = PeerName::parse("n1.node.grove.pando").unwrap();
        assert_eq!(
            (name.name.as_str(), name.role, name.cluster.as_str()),
            ("n1", Role::Node, "grove")
        );
        assert_eq!(name.dns_name(), "n1.node.grove.pando");
        for bad in [
            "node.grove.pando",
            "n1.root.grove.pando",
            "n1.node.grove.pando.x",
            "n1.node.grove.com",
            "",
        ] {
            assert_eq!(PeerName::parse(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn an_identity_knows_its_name_role_and_cluster() {
        let (_folder, own) = issued("n1");
        let identity = Identity::load(&own).unwrap();
        assert_eq!(
            (identity.name().as_str(), identity.role(), identity.cluster()),
            ("n1", Role::Node, "grove")
        );
    }

    #[test]
    fn every_broken_file_is_named_with_what_is_wrong() {
        let (folder, own) = issued("n1");
        let other = folder.path().join("n2");
        Authority::create_or_load(folder.path(), "grove")
            .unwrap()
            .issue(&"n2".parse().unwrap(), Role::Node, &other)
            .unwrap();
        let key = std::fs::read(own.join(KEY_FILE)).unwrap();

        std::fs::copy(other.join(KEY_FILE), own.join(KEY_FILE)).unwrap();
        assert!(matches!(Identity::load(&own), Err(IdentityError::KeyDoesNotFit { .. })));
        std::fs::write(own.join(KEY_FILE), "no key").unwrap();
        assert!(matches!(Identity::load(&own), Err(IdentityError::NotPem { .. })));
        std::fs::remove_file(own.join(KEY_FILE)).unwrap();
        let missing = Identity::load(&own).unwrap_err().to_string();
        assert!(
            missing.contains("key.pem") && missing.contains("pando certs"),
            "{missing}"
        );
        std::fs::create_dir(own.join(KEY_FILE)).unwrap();
        assert!(matches!(Identity::load(&own), Err(IdentityError::Unreadable { .. })));
        std::fs::remove_dir(own.join(KEY_FILE)).unwrap();
        std::fs::write(own.join(KEY_FILE), key).unwrap();
        assert!(Identity::load(&own).is_ok());
    }

    #[test]
    fn a_certificate_of_another_ca_does_not_fit() {
        let (_folder, own) = issued("n1");
        let (_other_folder, other) = issued("n1");
        std::fs::copy(other.join(CA_FILE), own.join(CA_FILE)).unwrap();
        assert!(matches!(
            Identity::load(&own),
            Err(IdentityError::OtherAuthority { .. })
        ));
    }
}
