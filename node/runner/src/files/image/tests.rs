//! Tests of how the index, manifest and configuration of a container image are read.

use pando_node_guard::container::ImageSettings;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn tar_of(files: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_uid(rustix::process::geteuid().as_raw().into());
        header.set_gid(rustix::process::getegid().as_raw().into());
        header.set_mtime(0);
        archive.append_data(&mut header, name, content.as_slice()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn descriptor(media_type: &str, name: &str) -> Value {
    json!({ "mediaType": media_type, "digest": format!("sha256:{name}"), "size": 1 })
}

fn unpack_with(config: &Value) -> io::Result<TempDir> {
    unpack_for(own_architecture(), config)
}

/// Unpacks an OCI archive with a nested index. That lists an attestation, an image with this configuration, and a
/// variant for newer processors.
fn unpack_for(architecture: &str, config: &Value) -> io::Result<TempDir> {
    let mut newer = descriptor(MANIFEST, "absent");
    newer["platform"] = json!({ "os": "linux", "architecture": architecture, "variant": "v9" });
    let mut attestation = descriptor(MANIFEST, "absent");
    attestation["platform"] = json!({ "os": "unknown", "architecture": "unknown" });
    let mut image = descriptor(MANIFEST, "manifest");
    image["platform"] = json!({ "os": "linux", "architecture": architecture, "variant": "v8" });
    let outer =
        json!({ "schemaVersion": 2, "manifests": [descriptor("application/vnd.oci.image.index.v1+json", "index")] });
    let manifest = json!({ "config": descriptor("config", "config"), "layers": [descriptor("layer", "layer")] });
    let archive = tar_of(&[
        ("index.json", outer.to_string().into()),
        (
            "blobs/sha256/index",
            json!({ "manifests": [attestation, newer, image] }).to_string().into(),
        ),
        ("blobs/sha256/manifest", manifest.to_string().into()),
        ("blobs/sha256/config", config.to_string().into()),
        ("blobs/sha256/layer", tar_of(&[("hello", b"world".to_vec())])),
    ]);
    unpack_archive(&archive)
}

fn unpack_archive(archive: &[u8]) -> io::Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("image.tar");
    fs::write(&file, archive)?;
    unpack(File::open(file)?, folder.path())?
        .flaw
        .map_or(Ok(folder), |flaw| Err(io::Error::other(flaw)))
}

#[test]
fn an_index_leads_to_the_image_for_this_machine_and_to_its_settings() {
    let process = json!({ "Entrypoint": ["sh"], "Cmd": ["-c", "true"], "Env": null, "User": "app", "Labels": {} });
    let folder = unpack_with(&json!({ "os": "linux", "architecture": own_architecture(), "config": process })).unwrap();
    assert_eq!(
        fs::read(folder.path().join(CONTENT_FOLDER).join("hello")).unwrap(),
        b"world"
    );
    let settings: ImageSettings =
        serde_json::from_slice(&fs::read(folder.path().join(SETTINGS_FILE)).unwrap()).unwrap();
    assert_eq!(settings.command, ["sh", "-c", "true"]);
    assert_eq!(settings.user, "app");
    assert!(settings.env.is_empty() && settings.cwd.is_empty());
}

#[test]
fn an_image_for_another_platform_is_refused() {
    let error = unpack_with(&json!({ "os": "windows", "architecture": "amd64" }))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("it is for windows/amd64: build it with --platform linux/"),
        "{error}"
    );
}

#[test]
fn a_configuration_without_a_platform_is_refused() {
    let error = unpack_with(&json!({ "config": {} })).unwrap_err().to_string();
    assert!(error.contains("is not valid: missing field `os`"), "{error}");
}

#[test]
fn an_index_without_this_platform_is_refused_with_those_that_it_has() {
    let error = unpack_for("mips", &json!({})).unwrap_err().to_string();
    assert!(
        error.contains("it is for linux/mips: build it with --platform linux/"),
        "{error}"
    );
}

#[test]
fn the_layers_must_be_those_that_the_configuration_names() {
    let id = |content: &[u8]| format!("sha256:{}", pando_protocol::files::Checksum::of(content));
    let mut layer = tar_of(&[("hello", b"world".to_vec())]);
    let right = id(&layer);
    let with = |ids: &[&str]| {
        unpack_with(&json!({ "os": "linux", "architecture": own_architecture(), "rootfs": { "diff_ids": ids } }))
    };
    with(&[&right]).unwrap();
    layer.resize(10_240, 0);
    with(&[&id(&layer)]).unwrap();
    assert!(
        with(&[&id(b"other")])
            .unwrap_err()
            .to_string()
            .contains("wrong checksum")
    );
    assert!(
        with(&[&right, &right])
            .unwrap_err()
            .to_string()
            .contains("instead of 2")
    );
}

#[test]
fn index_json_is_used_if_manifest_json_describes_another_architecture() {
    let platform = |architecture: &str| json!({ "os": "linux", "architecture": architecture });
    let mut absent = descriptor(MANIFEST, "absent");
    absent["platform"] = platform(own_architecture());
    let files = [
        ("manifest.json", json!([{ "Config": "other", "Layers": [] }])),
        ("other", platform("mips")),
        (
            "index.json",
            json!({ "manifests": [absent, descriptor(MANIFEST, "own")] }),
        ),
        (
            "blobs/sha256/own",
            json!({ "config": descriptor("config", "config"), "layers": [] }),
        ),
        ("blobs/sha256/config", platform(own_architecture())),
    ];
    let files = files.map(|(name, content)| (name, content.to_string().into_bytes()));
    unpack_archive(&tar_of(&files)).unwrap();
    let error = unpack_archive(&tar_of(&files[..3])).unwrap_err().to_string();
    assert!(error.contains("it is for linux/mips"), "{error}");
}
