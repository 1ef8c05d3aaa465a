//! Refuses to send a secret to the nodes only because it lies in a sent folder.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Result, bail};
use pando_client::backup;
use pando_client::certs::CA_KEY_FILE;
use pando_client::identity::{CA_FILE, KEY_FILE};
use pando_protocol::token::holds_secret;
use pando_spec_file::{FileOfFolder, SpecSources};

/// The refusal names this many files, and counts the others.
const MOST_NAMED: usize = 10;
/// A file is judged by this many bytes at its beginning. That covers a whole file of `pando setup`.
const LOOKED_AT: u64 = 8 << 10;
/// A `.env` with one of these endings shows which variables there are, and not their values.
const SAMPLE_ENDINGS: [&str; 4] = [".example", ".sample", ".template", ".dist"];
const COMPRESSED_BACKUPS: [&str; 4] = [".backup.gz", ".backup.zst", ".backup.xz", ".backup.bz2"];

/// Fails if a sent folder holds a secret that the spec neither names nor excludes.
pub fn ensure_named(sources: &SpecSources) -> Result<()> {
    let files = sources.unnamed_files();
    let secrets = Vec::from_iter(files.filter_map(|file| Some((file, kind_of_secret(&file.path)?))));
    let Some((FileOfFolder { path, to, member, .. }, _)) = secrets.first() else {
        return Ok(());
    };
    let own = Vec::from_iter(secrets.iter().filter(|(file, _)| file.member == *member));
    let shown = own.iter().take(MOST_NAMED);
    let mut listed = Vec::from_iter(shown.map(|(file, kind)| format!("{:?} ({kind})", file.path))).join(", ");
    if own.len() > MOST_NAMED {
        listed += &format!(" and {} more", own.len() - MOST_NAMED);
    }
    let name = path.file_name().unwrap_or_default();
    bail!(
        "nothing was sent, because a folder in the files of {member} holds {listed}. Leave each such file out, as in \
         {{ from = \"FOLDER\", exclude = [{name:?}] }}. If the child needs it, add an entry of its own to files, as in \
         {{ from = \"FILE\", to = {to:?} }}"
    )
}

fn kind_of_secret(path: &Path) -> Option<&'static str> {
    let name = path.file_name()?.to_str()?;
    let ends_with_any = |endings: [&str; 4]| endings.iter().any(|ending| name.ends_with(ending));
    if name == ".env" || (name.starts_with(".env.") && !ends_with_any(SAMPLE_ENDINGS)) {
        return Some("variables that may be secrets");
    }
    if name == CA_KEY_FILE {
        return Some("the key of a CA");
    }
    if name == KEY_FILE && path.with_file_name(CA_FILE).exists() {
        return Some("a key of a cluster");
    }
    // The spec reader has read this file already, and the upload fails if it can no longer be read.
    let mut start = Vec::new();
    File::open(path).ok()?.take(LOOKED_AT).read_to_end(&mut start).ok()?;
    if ends_with_any(COMPRESSED_BACKUPS) || backup::file::has_magic(start.as_slice()).unwrap_or_default() {
        return Some("a backup of a cluster");
    }
    // Each secret is ASCII. Decoding the other bytes of binary files would take longer than hashing them.
    for byte in &mut start {
        *byte = if byte.is_ascii() { *byte } else { b'?' };
    }
    let text = String::from_utf8(start).ok()?;
    if text.contains("PANDO_NODE_") && text.contains("PRIVATE KEY-----") {
        return Some("the key of a node");
    }
    holds_secret(&text).then_some("a token of a cluster")
}
