//! Tests of how a CA issues, renews and refuses certificates.

use std::os::unix::fs::PermissionsExt;

use super::*;

const DAY: Duration = BACKDATED;

fn n1() -> NodeName {
    "n1".parse().unwrap()
}

#[test]
fn issuing_a_certificate_again_changes_nothing_and_key_files_are_readable_only_by_their_owner() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    let issue = || {
        Authority::create_or_load(folder.path(), "grove")
            .unwrap()
            .issue(&n1(), Role::Node, &own)
            .unwrap()
    };
    assert_eq!(issue(), Issued::Made);
    let certificate = fs::read(own.join(CERTIFICATE_FILE)).unwrap();
    assert_eq!(issue(), Issued::AlreadyThere);
    assert_eq!(fs::read(own.join(CERTIFICATE_FILE)).unwrap(), certificate);
    for key in [folder.path().join(CA_KEY_FILE), own.join(KEY_FILE)] {
        assert_eq!(
            fs::metadata(&key).unwrap().permissions().mode() & 0o777,
            0o600,
            "{key:?}"
        );
    }
}

#[test]
fn a_missing_certificate_is_issued_again_by_a_ca_loaded_from_disk() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    Authority::create_or_load(folder.path(), "grove")
        .unwrap()
        .issue(&n1(), Role::Node, &own)
        .unwrap();
    fs::remove_file(own.join(CERTIFICATE_FILE)).unwrap();
    let loaded = Authority::create_or_load(folder.path(), "grove").unwrap();
    assert_eq!(loaded.issue(&n1(), Role::Node, &own).unwrap(), Issued::Made);
    assert_eq!(Identity::load(&own).unwrap().name(), &n1());
}

#[test]
fn a_damaged_ca_file_is_left_unchanged_and_the_error_advises_restoring_it() {
    for damaged in [CA_FILE, CA_KEY_FILE] {
        let folder = tempfile::tempdir().unwrap();
        Authority::create_or_load(folder.path(), "grove").unwrap();
        fs::write(folder.path().join(damaged), "no PEM").unwrap();
        let error = Authority::create_or_load(folder.path(), "grove")
            .map(|_| ())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains(damaged) && error.contains("restore it from a copy"),
            "{error}"
        );
        assert!(
            error.contains("new certificates for every node") && !error.contains("make it again"),
            "{error}"
        );
        assert_eq!(
            fs::read_to_string(folder.path().join(damaged)).unwrap(),
            "no PEM",
            "left as it was"
        );
        // The advice in the error works.
        fs::remove_file(folder.path().join(CA_FILE)).unwrap();
        fs::remove_file(folder.path().join(CA_KEY_FILE)).unwrap();
        Authority::create_or_load(folder.path(), "grove").unwrap();
    }
}

#[test]
fn keys_use_the_curve_with_fast_handshakes() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    Authority::create_or_load(folder.path(), "grove")
        .unwrap()
        .issue(&n1(), Role::Node, &own)
        .unwrap();
    for file in [folder.path().join(CA_KEY_FILE), own.join(KEY_FILE)] {
        let key = KeyPair::from_pem(&fs::read_to_string(file).unwrap()).unwrap();
        assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
    }
}

#[test]
fn an_authority_with_another_curve_still_issues_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap();
    let certificate = authority_params("grove").unwrap().self_signed(&key).unwrap();
    fs::write(folder.path().join(CA_KEY_FILE), key.serialize_pem()).unwrap();
    fs::write(folder.path().join(CA_FILE), certificate.pem()).unwrap();
    Authority::create_or_load(folder.path(), "grove")
        .unwrap()
        .issue(&n1(), Role::Node, &own)
        .unwrap();
    Identity::load(&own).unwrap();
}

#[test]
fn an_expired_certificate_is_named_and_renewed() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    let authority = Authority::create_or_load(folder.path(), "grove").unwrap();
    authority.issue(&n1(), Role::Node, &own).unwrap();
    let holder = Identity::load(&own).unwrap().own().clone();
    let key = KeyPair::generate().unwrap();
    let mut params = certificate_params(&holder, CERTIFICATE_VALIDITY).unwrap();
    params.not_after = (SystemTime::now() - DAY / 2).into();
    let expired = params.signed_by(&key, &authority.issuer).unwrap();
    fs::write(own.join(CERTIFICATE_FILE), expired.pem()).unwrap();
    fs::write(own.join(KEY_FILE), key.serialize_pem()).unwrap();
    let error = Identity::load(&own).unwrap_err();
    assert!(
        matches!(error, IdentityError::Expired(_)) && error.to_string().contains("certs renew"),
        "{error}"
    );
    assert_eq!(authority.issue(&n1(), Role::Node, &own).unwrap(), Issued::Made);
    Identity::load(&own).unwrap();
}

#[test]
fn renewal_keeps_holder_role_and_file_modes_and_changes_the_key_and_the_expiry() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("eve");
    let made = Authority::create_or_load(folder.path(), "grove").unwrap();
    let day = made.with_validity(DAY);
    day.issue(&"eve".parse().unwrap(), Role::Viewer, &own).unwrap();
    fs::set_permissions(own.join(KEY_FILE), fs::Permissions::from_mode(0o640)).unwrap();
    let before = Identity::load(&own).unwrap();
    let key = fs::read(own.join(KEY_FILE)).unwrap();
    let left = before.valid_until().duration_since(SystemTime::now()).unwrap();
    assert!(left <= DAY && left > DAY - Duration::from_secs(60), "{left:?}");

    let holder = Authority::open(folder.path()).unwrap().renew(&own).unwrap();
    let after = Identity::load(&own).unwrap();
    assert_eq!((&holder, after.own()), (before.own(), before.own()));
    assert!(after.valid_until() > before.valid_until() + 300 * DAY && after.has_the_authority_of(&before));
    assert_ne!(fs::read(own.join(KEY_FILE)).unwrap(), key);
    assert_eq!(
        fs::metadata(own.join(KEY_FILE)).unwrap().permissions().mode() & 0o777,
        0o640
    );
}

#[test]
fn renewal_works_for_an_expired_certificate_even_if_its_key_file_does_not_match() {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    let authority = Authority::create_or_load(folder.path(), "grove")
        .unwrap()
        .with_validity(Duration::ZERO);
    authority.issue(&n1(), Role::Node, &own).unwrap();
    fs::write(own.join(KEY_FILE), KeyPair::generate().unwrap().serialize_pem()).unwrap();
    Authority::open(folder.path()).unwrap().renew(&own).unwrap();
    assert_eq!(Identity::load(&own).unwrap().name(), &n1());
}

#[test]
fn a_certificate_from_another_ca_is_not_renewed() {
    let folder = tempfile::tempdir().unwrap();
    let elsewhere = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    let authority = Authority::create_or_load(folder.path(), "grove").unwrap();
    authority.issue(&n1(), Role::Node, &own).unwrap();
    // The owner of the folder puts in a certificate from another CA, with a role that this CA never granted.
    let forged = elsewhere.path().join("n1");
    let foreign = Authority::create_or_load(elsewhere.path(), "grove").unwrap();
    foreign.issue(&n1(), Role::Admin, &forged).unwrap();
    fs::copy(forged.join(CERTIFICATE_FILE), own.join(CERTIFICATE_FILE)).unwrap();
    let refused = authority.renew(&own);
    assert!(
        matches!(refused, Err(CertsError::Identity(IdentityError::OtherAuthority { .. }))),
        "{:?}",
        refused.map_err(|error| error.to_string())
    );
    assert!(matches!(authority.renew(&forged), Err(CertsError::OtherAuthority(_))));
    assert!(matches!(Authority::open(&own), Err(CertsError::HalfAnAuthority { .. })));
    assert!(matches!(
        Authority::open(&forged.join("none")),
        Err(CertsError::NoAuthority(_))
    ));
}

#[test]
fn another_ca_another_holder_and_another_cluster_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let own = folder.path().join("n1");
    let authority = Authority::create_or_load(folder.path(), "grove").unwrap();
    authority.issue(&n1(), Role::Node, &own).unwrap();
    let foreign = Authority::create_or_load(other.path(), "grove").unwrap();
    assert!(matches!(
        foreign.issue(&n1(), Role::Node, &own),
        Err(CertsError::OtherAuthority(_))
    ));
    assert!(matches!(
        authority.issue(&n1(), Role::Admin, &own),
        Err(CertsError::OtherHolder { .. })
    ));
    assert!(matches!(
        Authority::create_or_load(folder.path(), "wood"),
        Err(CertsError::OtherCluster { .. })
    ));
    assert!(matches!(
        Authority::create_or_load(other.path(), "a.b"),
        Err(CertsError::BadName(_))
    ));
}

#[test]
fn a_ca_with_a_missing_or_mismatched_key_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    for folder in [&folder, &other] {
        Authority::create_or_load(folder.path(), "grove").unwrap();
    }
    fs::copy(other.path().join(CA_KEY_FILE), folder.path().join(CA_KEY_FILE)).unwrap();
    let wrong = Authority::create_or_load(folder.path(), "grove");
    assert!(matches!(wrong, Err(CertsError::AuthorityKeyDoesNotFit { .. })));
    fs::remove_file(folder.path().join(CA_KEY_FILE)).unwrap();
    let half = Authority::create_or_load(folder.path(), "grove");
    assert!(matches!(half, Err(CertsError::HalfAnAuthority { .. })));
}

#[test]
fn a_nodes_certificate_is_extended_for_the_same_key_and_only_for_its_holder() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [own, foreign] = [0, 1].map(|index| Authority::create_or_load(folders[index].path(), "grove").unwrap());
    let n1 = "n1".parse().unwrap();
    let n2 = "n2".parse().unwrap();
    for algorithm in [&PKCS_ECDSA_P256_SHA256, &PKCS_ECDSA_P384_SHA384] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let old = certificate_params(&own.node(&n1), DAY)
            .unwrap()
            .signed_by(&key, &own.issuer)
            .unwrap();
        let new = own.extend(&n1, old.der()).unwrap();
        let files = identity::IdentityFiles::new(Path::new("n1"), &own.pem, &new, &key.serialize_pem());
        assert!(Identity::from_files(&files).unwrap().valid_until() > SystemTime::now() + DAY * 364);
        assert!(identity::made_at(&[old.der().clone()]).abs_diff(pando_protocol::human::now()) < 60_000);
        assert!(own.extend(&n2, old.der()).is_err() && foreign.extend(&n1, old.der()).is_err());
    }
}
