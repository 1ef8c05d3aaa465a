//! Tests of how archives and image layers are unpacked.

use std::fs;
use std::os::unix::fs::FileTypeExt;

use super::*;

/// Builds a tar archive. Each entry has a name, a type, and the content or link target. The names are written
/// unchecked.
pub(in crate::files) fn tar(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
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
    unpacker.unpack(file)?;
    unpacker
        .findings
        .flaw
        .take()
        .map_or(Ok(()), |flaw| Err(io::Error::other(flaw)))
}

fn unpacked(kind: PackageKind, archives: &[&[u8]]) -> io::Result<tempfile::TempDir> {
    let folder = tempfile::tempdir()?;
    let mut unpacker = Unpacker::new(folder.path(), kind)?;
    archives
        .iter()
        .try_for_each(|archive| unpack(&mut unpacker, archive))
        .map(|()| folder)
}

fn content_of(name: &str, archive: &[u8]) -> io::Result<String> {
    fs::read_to_string(unpacked(PackageKind::Archive, &[archive])?.path().join(name))
}

fn zstd_frame(content: &[u8]) -> Vec<u8> {
    let mut frame = zstd::Encoder::new(Vec::new(), 1).unwrap();
    frame.include_checksum(true).unwrap();
    frame.write_all(content).unwrap();
    frame.finish().unwrap()
}

#[test]
fn each_kind_of_archive_arrives_with_its_modes_but_without_setuid() {
    let plain = tar(&[("./bin/app", EntryType::Regular, "code")]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), Default::default());
    gzip.write_all(&plain).unwrap();
    let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
    zip.start_file(
        "bin\\app",
        zip::write::SimpleFileOptions::default().unix_permissions(0o750),
    )
    .unwrap();
    zip.write_all(b"code").unwrap();
    for archive in [
        gzip.finish().unwrap(),
        zstd_frame(&plain),
        zip.finish().unwrap().into_inner(),
        plain,
    ] {
        let folder = tempfile::tempdir().unwrap();
        unpack(
            &mut Unpacker::new(folder.path(), PackageKind::Archive).unwrap(),
            &archive,
        )
        .unwrap();
        let app = folder.path().join("bin/app");
        assert_eq!(
            (
                fs::read(&app).unwrap(),
                app.metadata().unwrap().permissions().mode() & 0o7777
            ),
            (b"code".into(), 0o750)
        );
    }
}

#[test]
fn no_entry_of_an_archive_writes_outside_its_folder() {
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
        let mut unpacker = Unpacker::new(&around.path().join(number.to_string()), PackageKind::Archive).unwrap();
        assert_eq!(unpack(&mut unpacker, &tar(entries)).is_ok(), is_harmless, "{entries:?}");
        assert_eq!(fs::read_to_string(&outside).unwrap(), "untouched");
    }
}

#[test]
fn a_damaged_or_unknown_archive_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let whole = tar(&[("a", EntryType::Regular, "0123456789")]);
    let mut unpacker = Unpacker::new(folder.path(), PackageKind::Archive).unwrap();
    assert!(
        unpack(&mut unpacker, &whole[..515])
            .unwrap_err()
            .to_string()
            .contains("cut short")
    );
    assert!(
        unpack(&mut unpacker, b"<html>")
            .unwrap_err()
            .to_string()
            .contains("not a tar")
    );
}

#[test]
fn a_layer_deletes_and_replaces_what_lower_layers_have() {
    let folder = tempfile::tempdir().unwrap();
    let file = EntryType::Regular;
    let mut unpacker = Unpacker::new(folder.path(), PackageKind::Image).unwrap();
    unpack(
        &mut unpacker,
        &tar(&[
            ("a/old", file, ""),
            ("b/c", file, ""),
            ("d/e", file, ""),
            ("kept", file, ""),
        ]),
    )
    .unwrap();
    let upper = [
        ("a/new", file, ""),
        ("a/.wh..wh..opq", file, ""),
        (".wh.b", file, ""),
        ("d", file, ""),
    ];
    unpack(&mut unpacker, &tar(&upper)).unwrap();
    let there = ["a/old", "a/new", "b", "d/e", "d", "kept", ".wh.b"].map(|name| folder.path().join(name).exists());
    assert_eq!(there, [false, true, false, false, true, true, false]);
}

#[test]
fn all_frames_of_zstd_are_read_and_checked() {
    let plain = tar(&[("a", EntryType::Regular, "1"), ("b", EntryType::Regular, "2")]);
    let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0xy".to_vec();
    let mut whole = [
        skippable.clone(),
        zstd_frame(&plain[..1024]),
        skippable,
        zstd_frame(&plain[1024..]),
    ]
    .concat();
    assert_eq!(content_of("b", &whole).unwrap(), "2");
    for length in 0..whole.len() {
        assert!(content_of("a", &whole[..length]).is_err(), "{length}");
    }
    *whole.last_mut().unwrap() ^= 1;
    assert!(content_of("a", &whole).unwrap_err().to_string().contains("checksum"));
}

#[test]
fn an_archive_is_refused_if_it_is_truncated_has_trailing_data_or_puts_a_file_over_a_folder() {
    let one = tar(&[("a", EntryType::Regular, "1")]);
    let covered = tar(&[("a/b", EntryType::Regular, ""), ("a", EntryType::Regular, "")]);
    for (archive, why) in [
        (&one[..1024], "cut short"),
        (&one.repeat(2), "after its end"),
        (&covered, "not empty"),
    ] {
        assert!(content_of("a", archive).unwrap_err().to_string().contains(why), "{why}");
    }
}

#[test]
fn a_sparse_file_arrives_in_each_pax_format_unless_its_map_is_wrong() {
    let sparse = |records: &str, name: &str, content: &str| {
        let records = records.split(' ').map(|record| record.split_once('=').unwrap());
        let records = Vec::from_iter(records.map(|(key, value)| (format!("GNU.sparse.{key}"), value)));
        let mut start = tar::Builder::new(Vec::new());
        start
            .append_pax_extensions(records.iter().map(|(key, value)| (key.as_str(), value.as_bytes())))
            .unwrap();
        content_of(
            "a",
            &[start.get_ref().clone(), tar(&[(name, EntryType::Regular, content)])].concat(),
        )
        .ok()
    };
    let expected = Some("\0x\0y\0".to_owned());
    assert_eq!(
        sparse("size=5 offset=1 numbytes=1 offset=3 numbytes=1", "a", "xy"),
        expected
    );
    assert_eq!(sparse("size=5 name=a map=1,1,3,1", "other", "xy"), expected);
    assert_eq!(
        sparse(
            "major=1 name=a realsize=5",
            "other",
            &format!("{:\0<512}xy", "2\n1\n1\n3\n1\n")
        ),
        expected
    );
    for map in ["3,1,1,1", "4,2", "1,1", "1,3", "1,2,3", "x"] {
        assert_eq!(sparse(&format!("size=5 map={map}"), "a", "xy"), None, "{map}");
    }
}

#[test]
fn names_in_a_zip_archive_may_be_in_code_page_437_but_must_differ() {
    let zip = |second: &str| {
        let mut zip = zip::ZipWriter::new(io::Cursor::new(Vec::new()));
        for name in ["gr##e", second] {
            zip.start_file(name, zip::write::SimpleFileOptions::default()).unwrap();
        }
        let mut bytes = zip.finish().unwrap().into_inner();
        while let Some(at) = bytes.windows(4).position(|part| part == b"gr##") {
            bytes[at..at + 4].copy_from_slice(b"gr\x94\xe1");
        }
        bytes
    };
    assert!(
        ["größe", "grüße"]
            .iter()
            .all(|name| content_of(name, &zip("grüße")).is_ok())
    );
    assert!(
        content_of("größe", &zip("größe"))
            .unwrap_err()
            .to_string()
            .contains("same path")
    );
}

#[test]
fn a_late_whiteout_deletes_only_what_lower_layers_have_at_any_depth() {
    let file = EntryType::Regular;
    for whiteout in ["a/.wh..wh..opq", ".wh.a"] {
        let upper = tar(&[("a/b/c/foo", file, ""), (whiteout, file, "")]);
        let root = unpacked(PackageKind::Image, &[&tar(&[("a/b/c/bar", file, "")]), &upper]).unwrap();
        assert_eq!(
            ["a/b/c/foo", "a/b/c/bar"].map(|name| root.path().join(name).exists()),
            [true, false]
        );
    }
}

#[test]
fn a_layer_follows_links_inside_its_image_and_may_have_pipes() {
    let outside = tempfile::tempdir().unwrap();
    let absolute = outside.path().to_str().unwrap();
    let upper = tar(&[("lib/x", EntryType::Fifo, ""), ("y", EntryType::Link, "lib/x")]);
    let below_link = |target| {
        unpacked(
            PackageKind::Image,
            &[&tar(&[("lib", EntryType::Symlink, target)]), &upper],
        )
    };
    for (target, folder) in [("usr/lib", "usr/lib"), ("../up", "up"), (absolute, &absolute[1..])] {
        let root = below_link(target).unwrap();
        assert!(
            root.path()
                .join(folder)
                .join("x")
                .metadata()
                .unwrap()
                .file_type()
                .is_fifo()
        );
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    assert!(below_link("lib").unwrap_err().to_string().contains("loop"));
}

#[test]
fn a_huge_name_is_refused_before_it_is_in_memory() {
    let mut archive = tar::Builder::new(Vec::new());
    archive
        .append_data(
            &mut tar::Header::new_gnu(),
            "a".repeat(MAX_HEADERS as usize),
            io::empty(),
        )
        .unwrap();
    let error = content_of("a", &archive.into_inner().unwrap()).unwrap_err();
    assert!(error.to_string().contains("MiB of name and attributes"), "{error}");
}
