use std::fs;
use std::io::Write;

use super::*;

/// Builds a tar archive. Each entry has a name, a type, and the content or link target. The names are written
/// unchecked.
fn tar(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, kind, text) in entries {
        let mut header = tar::Header::new_gnu();
        let content = if kind.is_file() { *text } else { "" };
        header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
        header.as_old_mut().linkname[..text.len() - content.len()].copy_from_slice(&text.as_bytes()[content.len()..]);
        header.set_entry_type(*kind);
        header.set_mode(0o4750);
        header.set_uid(rustix::process::geteuid().as_raw().into());
        header.set_gid(rustix::process::getegid().as_raw().into());
        header.set_size(content.len() as u64);
        header.set_cksum();
        archive.append(&header, content.as_bytes()).unwrap();
    }
    archive.into_inner().unwrap()
}

fn unpack(unpacker: &mut Unpacker, archive: &[u8]) -> io::Result<()> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(archive).unwrap();
    unpacker.unpack(file)
}

#[test]
fn each_kind_of_archive_arrives_with_its_modes_but_without_setuid() {
    let plain = tar(&[("./bin/app", EntryType::Regular, "code")]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    gzip.write_all(&plain).unwrap();
    let zstd = ruzstd::encoding::compress_to_vec(&plain[..], ruzstd::encoding::CompressionLevel::Fastest);
    let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
    zip.start_file("bin\\app", zip::write::SimpleFileOptions::default().unix_permissions(0o750)).unwrap();
    zip.write_all(b"code").unwrap();
    for archive in [gzip.finish().unwrap(), zstd, zip.finish().unwrap().into_inner(), plain] {
        let folder = tempfile::tempdir().unwrap();
        unpack(&mut Unpacker::new(folder.path(), false).unwrap(), &archive).unwrap();
        let app = folder.path().join("bin/app");
        assert_eq!(
            (fs::read(&app).unwrap(), app.metadata().unwrap().permissions().mode() & 0o7777),
            (b"code".into(), 0o750)
        );
    }
}

#[test]
fn nothing_in_an_archive_writes_outside_its_folder() {
    let around = tempfile::tempdir().unwrap();
    let outside = around.path().join("outside");
    fs::write(&outside, "untouched").unwrap();
    let file = EntryType::Regular;
    let link = EntryType::Symlink;
    let archives: [(&[_], _); 7] = [
        (&[("../outside", file, "x")], false),
        (&[("up", link, ".."), ("up/outside", file, "x")], false),
        (&[("up", link, ".."), ("second", EntryType::Link, "up/outside")], false),
        (&[("second", EntryType::Link, "../outside")], false),
        (&[("pipe", EntryType::Fifo, "")], false),
        (&[("there", link, "../outside"), ("there", file, "x")], true),
        (&[(outside.to_str().unwrap(), file, "x")], true),
    ];
    for (number, (entries, is_harmless)) in archives.into_iter().enumerate() {
        let mut unpacker = Unpacker::new(&around.path().join(number.to_string()), false).unwrap();
        assert_eq!(unpack(&mut unpacker, &tar(entries)).is_ok(), is_harmless, "{entries:?}");
        assert_eq!(fs::read_to_string(&outside).unwrap(), "untouched");
    }
}

#[test]
fn a_damaged_or_unknown_archive_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let whole = tar(&[("a", EntryType::Regular, "0123456789")]);
    let mut unpacker = Unpacker::new(folder.path(), false).unwrap();
    assert!(unpack(&mut unpacker, &whole[..515]).unwrap_err().to_string().contains("cut short"));
    assert!(unpack(&mut unpacker, b"<html>").unwrap_err().to_string().contains("not a tar"));
}

#[test]
fn a_layer_deletes_and_replaces_what_lower_layers_have() {
    let folder = tempfile::tempdir().unwrap();
    let file = EntryType::Regular;
    let mut unpacker = Unpacker::new(folder.path(), true).unwrap();
    unpack(&mut unpacker, &tar(&[("a/old", file, ""), ("b/c", file, ""), ("d/e", file, ""), ("kept", file, "")]))
        .unwrap();
    let upper = [("a/new", file, ""), ("a/.wh..wh..opq", file, ""), (".wh.b", file, ""), ("d", file, "")];
    unpack(&mut unpacker, &tar(&upper)).unwrap();
    let there = ["a/old", "a/new", "b", "d/e", "d", "kept", ".wh.b"].map(|name| folder.path().join(name).exists());
    assert_eq!(there, [false, true, false, false, true, true, false]);
}
