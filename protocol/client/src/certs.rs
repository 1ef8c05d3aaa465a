//! Implements a cluster's own CA and the certificates that it issues, for `pando certs` and `pando dev`.
//!
//! A CA is valid for ten years. By default, the certificate of a node lasts as long as its CA, because its end would stop
//! a cluster that nobody watches. That of a client lasts one year, which limits the harm of a leaked key. All are valid
//! from a day before they are made, so that a machine whose clock is behind accepts them.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PublicKeyData, SignatureAlgorithm,
};
use rustls::pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;

use super::identity::{
    self, BACKDATED, CA_FILE, CERTIFICATE_FILE, Identity, IdentityError, KEY_FILE, PeerName, Role, any_node,
};
use super::node_file::NodeFile;
use crate::replace::FileReplacement;
use pando_protocol::ids::NodeName;

/// The file of the CA's private key, beside its `ca.pem`. Anyone with this key can impersonate any node.
pub const CA_KEY_FILE: &str = "ca.key";
/// How long a CA is valid.
pub const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// How long the certificate of a client is valid by default.
pub const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

/// A cluster's CA.
pub struct Authority {
    cluster: String,
    certificate: CertificateDer<'static>,
    pem: String,
    issuer: Issuer<'static, KeyPair>,
    /// `None` stands for the default of each role.
    validity: Option<Duration>,
}

/// The result of [`Authority::issue`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issued {
    /// A new certificate was made, because the folder had none, or an expired or incomplete one.
    Made,
    /// The folder already had a valid certificate with the same name, role and CA, which is unchanged.
    AlreadyThere,
}

/// Why a CA or certificate was not made.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// The name does not fit into a certificate.
    #[error("{0:?} cannot be used in a certificate: use 1 to 63 of a-z, 0-9 and -, not beginning or ending with -")]
    BadName(String),
    /// One of the CA's two files is there and the other is not.
    #[error(
        "{} is there but {} is not: bring the missing file back, or remove the other one to begin with a new CA",
        .there.display(), .missing.display()
    )]
    HalfAnAuthority {
        /// The file that exists.
        there: PathBuf,
        /// The file that is missing.
        missing: PathBuf,
    },
    /// The folder holds no CA.
    #[error("there is no CA of pando in {}: name the folder that `pando certs --ca` made", .0.display())]
    NoAuthority(PathBuf),
    /// The CA is that of another cluster.
    #[error(
        "{} is the CA of cluster {found:?}, not of {asked:?}: name that cluster, or use another folder",
        .file.display()
    )]
    OtherCluster {
        /// The CA's file.
        file: PathBuf,
        /// The cluster that the CA belongs to.
        found: String,
        /// The cluster that was asked for.
        asked: String,
    },
    /// The CA's key is not the one in its certificate.
    #[error("the key in {} does not match the CA in {}: bring the right pair back", .key.display(), .certificate.display())]
    AuthorityKeyDoesNotFit {
        /// The key's file.
        key: PathBuf,
        /// The certificate's file.
        certificate: PathBuf,
    },
    /// A file of the CA does not have the expected content.
    #[error(
        "{} holds no {expected} in PEM, and it cannot be made again: restore it from a copy; or remove {} and {} to \
         make a new CA, which needs new certificates for every node and admin, and a restart of every node",
        .file.display(), .certificate.display(), .key.display()
    )]
    DamagedAuthority {
        /// The file.
        file: PathBuf,
        /// The content that was expected.
        expected: &'static str,
        /// The CA's certificate file.
        certificate: PathBuf,
        /// The CA's key file.
        key: PathBuf,
    },
    /// The folder holds a certificate from another CA.
    #[error(
        "{} holds a certificate of another CA: remove the folder if that cluster is gone, or choose another folder",
        .0.display()
    )]
    OtherAuthority(PathBuf),
    /// The folder holds a certificate for somebody else.
    #[error("{} holds the certificate of {found}, not of {asked}: choose another folder", .folder.display())]
    OtherHolder {
        /// The folder.
        folder: PathBuf,
        /// The holder of the existing certificate.
        found: PeerName,
        /// The holder that was requested.
        asked: PeerName,
    },
    /// An existing file cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A file cannot be written.
    #[error("{} cannot be written: check that this user may write there", .file.display())]
    Unwritable {
        /// The file.
        file: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The certificate could not be made.
    #[error("a certificate could not be made")]
    Making(#[from] rcgen::Error),
}

impl Authority {
    /// Loads the CA of `cluster` from `ca.pem` and `ca.key` in a folder, or creates it if neither file exists. If the
    /// folder has another cluster's CA or only one of the files, this fails and changes nothing.
    pub fn create_or_load(folder: &Path, cluster: &str) -> Result<Self, CertsError> {
        check_label(cluster)?;
        let certificate = folder.join(CA_FILE);
        let key = folder.join(CA_KEY_FILE);
        match (certificate.exists(), key.exists()) {
            (true, true) => Self::load(&certificate, &key, cluster).map_err(|error| match error {
                CertsError::Identity(IdentityError::NotPem { file, expected }) => CertsError::DamagedAuthority {
                    file,
                    expected,
                    certificate,
                    key,
                },
                other => other,
            }),
            (false, false) => Self::create(folder, cluster),
            (true, false) => Err(CertsError::HalfAnAuthority {
                there: certificate,
                missing: key,
            }),
            (false, true) => Err(CertsError::HalfAnAuthority {
                there: key,
                missing: certificate,
            }),
        }
    }

    /// Loads the CA in a folder, whichever cluster it belongs to.
    pub fn open(folder: &Path) -> Result<Self, CertsError> {
        let certificate = folder.join(CA_FILE);
        let key = folder.join(CA_KEY_FILE);
        match (certificate.exists(), key.exists()) {
            (true, true) => {}
            (false, false) => return Err(CertsError::NoAuthority(folder.to_owned())),
            (true, false) => {
                return Err(CertsError::HalfAnAuthority {
                    there: certificate,
                    missing: key,
                });
            }
            (false, true) => {
                return Err(CertsError::HalfAnAuthority {
                    there: key,
                    missing: certificate,
                });
            }
        }
        let cluster = cluster_of(&identity::read_certificate(&certificate)?);
        Self::load(
            &certificate,
            &key,
            &cluster.ok_or_else(|| CertsError::NoAuthority(folder.to_owned()))?,
        )
    }

    /// Sets the validity of the certificates that are issued from now on. The default is [`CERTIFICATE_VALIDITY`].
    /// For a node, it is the rest of the life of the CA, if that is longer.
    pub fn with_validity(mut self, validity: Duration) -> Self {
        self.validity = Some(validity);
        self
    }

    /// The name of the CA's cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Issues a certificate for `name`, and writes `ca.pem`, `cert.pem` and `key.pem` into a folder. Only the owner can
    /// read the key. A valid certificate in the folder stays, and an expired or incomplete one is replaced. A
    /// certificate of another CA or holder is an error, and stays too.
    pub fn issue(&self, name: &NodeName, role: Role, folder: &Path) -> Result<Issued, CertsError> {
        check_label(name.as_str())?;
        let holder = PeerName {
            name: name.clone(),
            role,
            cluster: self.cluster.clone(),
        };
        if self.has_valid_certificate(&holder, folder)? {
            return Ok(Issued::AlreadyThere);
        }
        self.make(&holder, folder, SystemTime::now())?;
        Ok(Issued::Made)
    }

    /// The holder of the certificate in a folder, even if it has expired. Fails if this CA did not issue it.
    pub fn holder(&self, folder: &Path) -> Result<PeerName, CertsError> {
        if identity::read_certificate(&folder.join(CA_FILE))? != self.certificate {
            return Err(CertsError::OtherAuthority(folder.to_owned()));
        }
        let file = folder.join(CERTIFICATE_FILE);
        let own = identity::read_certificate(&file)?;
        // Check that this CA signed the certificate. Otherwise anyone who can write to the folder could forge a
        // certificate with any name, and have it renewed.
        identity::verify(&self.certificate, &own, folder, identity::end_of(&own))?;
        let names = || IdentityError::Nameless {
            file,
            names: identity::dns_names(&own),
        };
        Ok(PeerName::from_certificates(std::slice::from_ref(&own)).map_err(|_| names())?)
    }

    /// When the certificate in a folder was made, in milliseconds since the Unix epoch. It may have expired.
    pub fn made_at(folder: &Path) -> Result<u64, CertsError> {
        Ok(identity::made_at(&[identity::read_certificate(
            &folder.join(CERTIFICATE_FILE),
        )?]))
    }

    /// Issues a new key and certificate for the holder of the certificate in a folder. This is safe to repeat, even
    /// after an interruption. The files keep their owners and permissions.
    ///
    /// The key is replaced too, so that a leaked key expires with its certificate. If [`Self::holder`] fails, nothing
    /// changes.
    pub fn renew(&self, folder: &Path) -> Result<PeerName, CertsError> {
        let holder = self.holder(folder)?;
        self.make(&holder, folder, SystemTime::now())?;
        Ok(holder)
    }

    /// Like [`Self::renew`], but the new certificate keeps the [time of creation](Self::made_at) of the old one. So a
    /// revocation that covers the old certificate also covers the new one.
    pub fn renew_keeping_age(&self, folder: &Path) -> Result<PeerName, CertsError> {
        let holder = self.holder(folder)?;
        let made = SystemTime::UNIX_EPOCH + Duration::from_millis(Self::made_at(folder)?);
        self.make(&holder, folder, made.min(SystemTime::now()))?;
        Ok(holder)
    }

    /// Makes a new key and certificate for a node, and writes neither to disk.
    pub fn node_file(&self, node: &NodeName, settings: Vec<(String, String)>) -> Result<NodeFile, CertsError> {
        check_label(node.as_str())?;
        let key = new_key()?;
        let holder = self.node(node);
        let certificate = certificate_params(&holder, self.validity_for(Role::Node))?
            .signed_by(&key, &self.issuer)?
            .pem();
        Ok(NodeFile {
            settings,
            authority: self.pem.clone(),
            certificate,
            key: key.serialize_pem(),
        })
    }

    /// Issues a new certificate in PEM for the key in `shown`, which is the present certificate of `node` in DER. Fails
    /// unless this CA issued `shown` for that node.
    pub fn extend(&self, node: &NodeName, shown: &[u8]) -> Result<String, CertsError> {
        let shown = CertificateDer::from(shown);
        let origin = Path::new(node.as_str());
        let asked = self.node(node);
        identity::verify(&self.certificate, &shown, origin, identity::end_of(&shown))?;
        let nameless = || IdentityError::Nameless {
            file: origin.into(),
            names: identity::dns_names(&shown),
        };
        let found = PeerName::from_certificates(std::slice::from_ref(&shown)).map_err(|_| nameless())?;
        if found != asked {
            return Err(CertsError::OtherHolder {
                folder: origin.into(),
                found,
                asked,
            });
        }
        let key = PublicKey::of(&shown).ok_or(rcgen::Error::UnsupportedSignatureAlgorithm)?;
        Ok(certificate_params(&asked, self.validity_for(Role::Node))?
            .signed_by(&key, &self.issuer)?
            .pem())
    }

    fn validity_for(&self, role: Role) -> Duration {
        if let Some(chosen) = self.validity {
            return chosen;
        }
        if role != Role::Node {
            return CERTIFICATE_VALIDITY;
        }
        // Nodes do not check the date of their CA, so a renewal helps even at the end of its life.
        let left = identity::end_of(&self.certificate).duration_since(SystemTime::now());
        left.unwrap_or_default().max(CERTIFICATE_VALIDITY)
    }

    fn node(&self, name: &NodeName) -> PeerName {
        PeerName {
            name: name.clone(),
            role: Role::Node,
            cluster: self.cluster.clone(),
        }
    }

    fn make(&self, holder: &PeerName, folder: &Path, made: SystemTime) -> Result<(), CertsError> {
        let key = new_key()?;
        let mut params = certificate_params(holder, self.validity_for(holder.role))?;
        params.not_before = (made - BACKDATED).into();
        let certificate = params.signed_by(&key, &self.issuer)?;
        create_folder(folder)?;
        write_atomically(&folder.join(KEY_FILE), &key.serialize_pem(), 0o600)?;
        write_atomically(&folder.join(CERTIFICATE_FILE), &certificate.pem(), 0o644)?;
        write_atomically(&folder.join(CA_FILE), &self.pem, 0o644)
    }

    fn create(folder: &Path, cluster: &str) -> Result<Self, CertsError> {
        let key = new_key()?;
        let params = authority_params(cluster)?;
        let certificate = params.self_signed(&key)?;
        create_folder(folder)?;
        // Write the key before the certificate. If a crash comes in between, the next run reports the missing
        // certificate. The key can then be deleted safely, because it has issued nothing yet.
        write_atomically(&folder.join(CA_KEY_FILE), &key.serialize_pem(), 0o600)?;
        write_atomically(&folder.join(CA_FILE), &certificate.pem(), 0o644)?;
        let der = certificate.der().clone();
        let pem = certificate.pem();
        let cluster = cluster.to_owned();
        Ok(Self {
            cluster,
            certificate: der,
            pem,
            issuer: Issuer::new(params, key),
            validity: None,
        })
    }

    fn load(file: &Path, key_file: &Path, cluster: &str) -> Result<Self, CertsError> {
        let certificate = identity::read_certificate(file)?;
        let not_pem = |file: &Path, expected| IdentityError::NotPem {
            file: file.to_owned(),
            expected,
        };
        let text =
            |file: &Path, expected| String::from_utf8(identity::read(file)?).map_err(|_| not_pem(file, expected));
        let found = cluster_of(&certificate).unwrap_or_else(|| "(no CA of pando)".to_owned());
        if found != cluster {
            return Err(CertsError::OtherCluster {
                file: file.to_owned(),
                found,
                asked: cluster.to_owned(),
            });
        }
        let key = KeyPair::from_pem(&text(key_file, "private key")?).map_err(|_| not_pem(key_file, "private key"))?;
        if !fits(&key, &certificate) {
            let key = key_file.to_owned();
            let certificate = file.to_owned();
            return Err(CertsError::AuthorityKeyDoesNotFit { key, certificate });
        }
        // The CA's subject depends only on the cluster's name, so the issuer can be rebuilt without parsing the CA's
        // certificate.
        let issuer = Issuer::new(authority_params(cluster)?, key);
        let cluster = cluster.to_owned();
        Ok(Self {
            cluster,
            certificate,
            pem: text(file, "certificate")?,
            issuer,
            validity: None,
        })
    }

    fn has_valid_certificate(&self, holder: &PeerName, folder: &Path) -> Result<bool, CertsError> {
        match identity::read_certificate(&folder.join(CA_FILE)) {
            Ok(authority) if authority != self.certificate => {
                return Err(CertsError::OtherAuthority(folder.to_owned()));
            }
            Ok(_) | Err(IdentityError::Missing(_) | IdentityError::NotPem { .. }) => {}
            Err(unreadable) => return Err(unreadable.into()),
        }
        if let Ok(own) = identity::read_certificate(&folder.join(CERTIFICATE_FILE))
            && let Ok(found) = PeerName::from_certificates(&[own])
            && found != *holder
        {
            return Err(CertsError::OtherHolder {
                folder: folder.to_owned(),
                found,
                asked: holder.clone(),
            });
        }
        match Identity::load(folder) {
            Ok(identity) => Ok(*identity.authority() == self.certificate),
            Err(unreadable @ IdentityError::Unreadable { .. }) => Err(unreadable.into()),
            Err(_) => Ok(false),
        }
    }
}

/// The public key in a certificate.
struct PublicKey(Vec<u8>, &'static SignatureAlgorithm);

impl PublicKey {
    /// Extracts the public key from a certificate. It tries the two curves that Pando has used, P-256 and P-384. The
    /// key is the last 65 or 97 bytes of the `SubjectPublicKeyInfo`.
    fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let described = EndEntityCert::try_from(certificate).ok()?.subject_public_key_info();
        [(65, &PKCS_ECDSA_P256_SHA256), (97, &PKCS_ECDSA_P384_SHA384)]
            .into_iter()
            .find_map(|(length, algorithm)| {
                let key = Self(described[described.len().checked_sub(length)?..].to_vec(), algorithm);
                (key.subject_public_key_info() == described.as_ref()).then_some(key)
            })
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.1
    }
}

fn authority_params(cluster: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(vec![authority_name(cluster)])?;
    params.distinguished_name = subject(&format!("pando CA of {cluster}"));
    // A path length of 0 forbids intermediate CAs, so no certificate that this CA issues can sign further ones.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.not_before = (SystemTime::now() - BACKDATED).into();
    params.not_after = (SystemTime::now() + CA_VALIDITY).into();
    Ok(params)
}

fn certificate_params(holder: &PeerName, validity: Duration) -> Result<CertificateParams, rcgen::Error> {
    let mut names = vec![holder.dns_name()];
    match holder.role {
        Role::Node => names.push(any_node(&holder.cluster)),
        Role::Admin | Role::Operator | Role::Viewer | Role::Producer => {}
    }
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = subject(&format!("{holder}"));
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.not_before = (SystemTime::now() - BACKDATED).into();
    params.not_after = (SystemTime::now() + validity).into();
    Ok(params)
}

fn subject(common_name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, "pando");
    subject.push(DnType::CommonName, common_name);
    subject
}

fn authority_name(cluster: &str) -> String {
    format!("authority.{cluster}.pando")
}

fn cluster_of(authority: &CertificateDer<'_>) -> Option<String> {
    identity::dns_names(authority).iter().find_map(|name| {
        name.strip_prefix("authority.")?
            .strip_suffix(".pando")
            .map(str::to_owned)
    })
}

fn fits(key: &KeyPair, certificate: &CertificateDer<'_>) -> bool {
    EndEntityCert::try_from(certificate)
        .is_ok_and(|parsed| parsed.subject_public_key_info().as_ref() == key.subject_public_key_info())
}

fn check_label(label: &str) -> Result<(), CertsError> {
    let fits_dns = ServerName::try_from(authority_name(label)).is_ok();
    if fits_dns && label.parse::<NodeName>().is_ok() {
        Ok(())
    } else {
        Err(CertsError::BadName(label.to_owned()))
    }
}

/// Generates a P-256 key. The library's default curve is P-384, which makes each handshake several times slower.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn create_folder(folder: &Path) -> Result<(), CertsError> {
    fs::create_dir_all(folder).map_err(|source| CertsError::Unwritable {
        file: folder.to_owned(),
        source,
    })
}

/// Replaces a file atomically, so that a reader or a crash never finds half of it. `mode` is for a new file. An
/// existing file keeps its owner and permissions, so that the same users can still read it.
fn write_atomically(file: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    let replacement = FileReplacement::of(file)
        .through(file.with_extension("new"))
        .keeping_access(mode);
    replacement
        .write(text.as_bytes())
        .map_err(|source| CertsError::Unwritable {
            file: file.to_owned(),
            source,
        })
}

#[cfg(test)]
mod tests;
