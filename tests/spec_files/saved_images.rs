//! Tests the canonical archive in which a saved image is sent.

use std::fs;
use std::path::Path;
use std::process::Command;

use pando_protocol::files::{Checksum, MAX_SENT_FILE};
use pando_spec_file::SpecSources;
use serde_json::{Value, json};

use super::{CHILD, read_in};

/// Writes a file of an OCI layout, and returns its descriptor. `path` is for `manifest.json`.
fn blob(folder: &Path, content: &[u8]) -> Value {
    let checksum = Checksum::of(content);
    let path = format!("blobs/sha256/{checksum}");
    fs::create_dir_all(folder.join("blobs/sha256")).unwrap();
    fs::write(folder.join(&path), content).unwrap();
    json!({ "mediaType": "", "digest": format!("sha256:{checksum}"), "path": path })
}

/// Writes an image with a large base and the layer `top`. The index lists all architectures, and the manifest the last.
fn write_image(folder: &Path, top: &str, architectures: &[&str]) {
    let base = blob(folder, &Vec::from_iter((0..=250).cycle().take(3 << 20)));
    let top = blob(folder, top.as_bytes());
    let mut manifests = vec![json!({ "mediaType": "", "digest": format!("sha256:{}", Checksum::of(b"absent")) })];
    for name in architectures {
        let config = format!(r#"{{"os":"linux","architecture":"{name}","config":{{"Volumes":{{"/{name}":{{}}}}}}}}"#);
        let config = blob(folder, config.as_bytes());
        manifests.push(blob(
            folder,
            json!({ "config": config, "layers": [base, top] })
                .to_string()
                .as_bytes(),
        ));
        let of_docker = json!([{ "Config": config["path"], "Layers": [base["path"], top["path"]] }]);
        fs::write(folder.join("manifest.json"), of_docker.to_string()).unwrap();
    }
    fs::write(folder.join("index.json"), json!({ "manifests": manifests }).to_string()).unwrap();
}

fn save(folder: &Path, arguments: &str) -> SpecSources {
    let mut tar = Command::new("tar");
    tar.args(["-cf", "app.tar"])
        .args(arguments.split(' '))
        .current_dir(folder);
    assert!(tar.status().unwrap().success());
    let text = format!("{CHILD}image = 'app.tar'");
    read_in(folder, &text)
}

#[test]
fn the_uploaded_pieces_of_an_image_depend_only_on_its_layers_and_its_configuration() {
    let folder = tempfile::tempdir().unwrap();
    write_image(folder.path(), "first", &["amd64"]);
    let first = save(folder.path(), "index.json blobs").spec;
    for arguments in [
        "--mtime=@9 ./blobs ./index.json",
        "--format=pax manifest.json blobs",
        "-z blobs index.json",
    ] {
        assert_eq!(save(folder.path(), arguments).spec, first, "{arguments}");
    }
    // If this changes, every container restarts at its next apply.
    let pieces = first.sent_files();
    assert_eq!(
        &Checksum::of(format!("{pieces:?}").as_bytes()).to_string()[..16],
        "cca387866e08073c"
    );

    write_image(folder.path(), "second", &["amd64"]);
    let second = save(folder.path(), "index.json blobs");
    let new = second.packages[0]
        .pieces
        .iter()
        .filter(|(piece, _)| !pieces.contains(piece));
    assert!((1..10_000).contains(&new.map(|(_, bytes)| bytes).sum::<usize>()));
}

#[test]
fn the_archive_keeps_the_platforms_that_only_the_index_lists() {
    let folder = tempfile::tempdir().unwrap();
    write_image(folder.path(), "top", &["amd64", "arm64"]);
    let sources = save(folder.path(), "manifest.json index.json blobs");
    let (_, image) = sources.spec.images().pop_first().unwrap();
    assert_eq!(sources.volumes_of(image).unwrap(), ["/amd64", "/arm64"]);
}

#[test]
fn an_unchanged_image_file_keeps_the_pieces_that_an_older_client_has_uploaded() {
    let folder = tempfile::tempdir().unwrap();
    write_image(folder.path(), "first", &["amd64"]);
    let mut same = save(folder.path(), "index.json blobs");
    let archive = fs::read(folder.path().join("app.tar")).unwrap();
    let mut current = same.spec.clone();
    current.edit_images(|_, image| image.archive.pieces = archive.chunks(MAX_SENT_FILE).map(Checksum::of).collect());
    same.keep_verbatim_images(&current).unwrap();
    assert_eq!((&same.spec, same.packages.len()), (&current, 1));

    write_image(folder.path(), "second", &["amd64"]);
    let mut other = save(folder.path(), "index.json blobs");
    let canonical = other.spec.clone();
    other.keep_verbatim_images(&current).unwrap();
    assert_eq!((other.spec, other.packages.len()), (canonical, 1));
}
