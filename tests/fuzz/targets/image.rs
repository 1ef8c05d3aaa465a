//! Fuzzes container images: their indexes, manifests and settings, and their layers with links and whiteouts.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use pando_node_guard::container::{ImageSettings, SETTINGS_FILE};
use pando_protocol::files::Checksum;
use pando_protocol::package::PackageKind;
use pando_spec_file::{ReadOptions, read_file};
use serde_json::{Value, json};

use super::Parser;
use super::packing::{Entry, repaired_tar, tar};
use super::scratch::Scratch;

pub const PARSERS: &[Parser] = &[
    Parser {
        name: "documents",
        read: documents,
        seeds: document_lists,
    },
    Parser {
        name: "layers",
        read: layers,
        seeds: |_, _| LAYERS.map(Vec::from).into(),
    },
    Parser {
        name: "layer-bytes",
        read: layer_bytes,
        seeds: |_, _| vec![some_layer()],
    },
    Parser {
        name: "volumes",
        read: volumes,
        seeds: |_, _| vec![image_of(&[some_layer()])],
    },
];

/// The entries of layers, as [`Scratch::entries`] reads them. A semicolon ends a layer.
const LAYERS: [&str; 6] = [
    "0 a/old x|0 b/c x|0 d/e x;0 a/new x|0 a/.wh..wh..opq|0 .wh.b|0 d x",
    "5 usr/lib|2 lib usr/lib;0 lib/a x|1 copy lib/a|6 pipe|3 device",
    "2 up ../..;0 up/outside x|1 copy up/outside;0 up/.wh.outside",
    "2 root /;0 root/outside x;0 root/.wh..wh..opq",
    "2 there ../outside|2 up ..;0 there x|5 up",
    "2 a b|2 b a;0 a/c x",
];

/// The input lists the files of the archive, except for its one layer.
fn documents(text: &[u8]) -> bool {
    let scratch = Scratch::create();
    let mut entries = vec![Entry::new(b'0', "blobs/sha256/layer", some_layer())];
    entries.extend(scratch.entries(text));
    unpack(&scratch, &tar(&entries))
}

fn layers(text: &[u8]) -> bool {
    let scratch = Scratch::create();
    let layers: Vec<_> = text
        .splitn(8, |byte| *byte == b';')
        .map(|layer| tar(&scratch.entries(layer)))
        .collect();
    unpack(&scratch, &image_of(&layers))
}

fn layer_bytes(bytes: &[u8]) -> bool {
    unpack(&Scratch::create(), &image_of(&[some_layer(), repaired_tar(bytes)]))
}

/// The guard can read the settings of an accepted image, and no whiteout has become a file.
fn unpack(scratch: &Scratch, image: &[u8]) -> bool {
    if !scratch.unpack(PackageKind::Image, image) {
        return false;
    }
    let settings: ImageSettings =
        serde_json::from_slice(&fs::read(scratch.folder.join(SETTINGS_FILE)).unwrap()).unwrap();
    assert!(settings.entry_point_words <= settings.command.len());
    for (path, found) in scratch.content() {
        assert!(
            found.is_dir() || !path.file_name().unwrap().as_bytes().starts_with(b".wh."),
            "{path:?}"
        );
    }
    true
}

/// `pando apply` searches an image for volumes before it sends the image.
fn volumes(bytes: &[u8]) -> bool {
    let folder = tempfile::tempdir().unwrap();
    let spec = folder.path().join("shop.toml");
    fs::write(folder.path().join("web.tar"), repaired_tar(bytes)).unwrap();
    fs::write(&spec, "name = 'shop'\n[[children]]\nid = 'web'\nimage = 'web.tar'\n").unwrap();
    read_file(&spec, &ReadOptions::default()).is_ok_and(|sources| !sources.declared_volumes().is_empty())
}

fn some_layer() -> Vec<u8> {
    tar(&[
        Entry::new(b'0', "bin/app", "code"),
        Entry::new(b'2', "up", ".."),
        Entry::new(b'0', ".wh.old", ""),
    ])
}

/// An archive like that of `docker save`.
fn image_of(layers: &[Vec<u8>]) -> Vec<u8> {
    let names: Vec<String> = (0..layers.len()).map(|number| format!("{number}.tar")).collect();
    let mut entries = vec![
        Entry::new(
            b'0',
            "manifest.json",
            json!([{ "Config": "config", "Layers": names }]).to_string(),
        ),
        Entry::new(b'0', "config", configuration().to_string()),
    ];
    entries.extend(
        names
            .iter()
            .zip(layers)
            .map(|(name, layer)| Entry::new(b'0', name, layer)),
    );
    tar(&entries)
}

fn platform() -> Value {
    let architecture = std::env::consts::ARCH
        .replace("x86_64", "amd64")
        .replace("aarch64", "arm64");
    json!({ "os": "linux", "architecture": architecture, "variant": "v1" })
}

fn configuration() -> Value {
    let mut configuration = platform();
    configuration["config"] = json!({
        "Entrypoint": ["app"], "Cmd": ["serve"], "Env": ["A=1"], "WorkingDir": "/srv", "User": "7:7",
        "StopSignal": "SIGRTMIN+3", "Volumes": { "/data": {} },
    });
    configuration
}

/// The files of `docker save`, and those of an OCI archive with a nested index.
fn document_lists(_: &Path, _: &str) -> Vec<Vec<u8>> {
    let mut config = configuration();
    config["rootfs"] = json!({ "diff_ids": [format!("sha256:{}", Checksum::of(&some_layer()))] });
    let saved = json!([{ "Config": "config", "Layers": ["link"] }]);
    let blob = |name: &str| json!({ "mediaType": name, "digest": format!("sha256:{name}"), "platform": platform() });
    let oci = [
        format!("0 index.json {}", json!({ "manifests": [blob("index")] })),
        format!(
            "0 blobs/sha256/index {}",
            json!({ "manifests": [blob("image"), blob("image")] })
        ),
        format!(
            "0 blobs/sha256/image {}",
            json!({ "config": blob("config"), "layers": [blob("layer")] })
        ),
        format!("0 blobs/sha256/config {config}"),
    ];
    vec![
        format!("0 manifest.json {saved}|0 config {config}|2 link blobs/sha256/layer").into(),
        oci.join("|").into(),
    ]
}
