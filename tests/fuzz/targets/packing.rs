//! Writes archives. Unlike the libraries, it checks no name, so its entries may lead anywhere.

pub const BLOCK: usize = 512;
/// The room for a name or for the target of a link in a tar header.
const NAME_FIELD: usize = 100;

/// One entry of an archive.
pub struct Entry {
    /// The type as tar writes it: `0` is a file, `1` a hard link, `2` a symbolic link and `5` a folder.
    pub kind: u8,
    pub name: Vec<u8>,
    /// For a link, this is its target.
    pub content: Vec<u8>,
}

impl Entry {
    pub fn new(kind: u8, name: impl AsRef<[u8]>, content: impl AsRef<[u8]>) -> Self {
        Self {
            kind,
            name: name.as_ref().to_vec(),
            content: content.as_ref().to_vec(),
        }
    }
}

/// An archive in the format of GNU tar.
pub fn tar(entries: &[Entry]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for Entry { kind, name, content } in entries {
        let (target, content): (&[u8], &[u8]) = if b"12".contains(kind) {
            (content, &[])
        } else {
            (&[], content)
        };
        for (kind, text) in [(b'L', name.as_slice()), (b'K', target)] {
            if text.len() > NAME_FIELD {
                bytes.extend(tar_entry(kind, b"long", b"", text));
            }
        }
        bytes.extend(tar_entry(*kind, name, target, content));
    }
    bytes.extend([0; 2 * BLOCK]);
    bytes
}

fn tar_entry(kind: u8, name: &[u8], target: &[u8], content: &[u8]) -> Vec<u8> {
    // Only root may give the files of a layer to another user.
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let owner = [user, group].map(|id| (u64::from(id) | (1 << 63)).to_be_bytes());
    let size_and_time = format!("{:011o}\0{:011o}\0", content.len(), 1);
    let mut bytes = vec![0; BLOCK];
    let mut put = |at: usize, field: &[u8]| {
        let length = field.len().min(NAME_FIELD);
        bytes[at..at + length].copy_from_slice(&field[..length]);
    };
    put(0, name);
    put(100, b"0004755");
    put(108, owner.as_flattened());
    put(124, size_and_time.as_bytes());
    put(156, &[kind]);
    put(157, target);
    put(257, b"ustar  ");
    set_checksum(&mut bytes);
    bytes.extend(content);
    bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
    bytes
}

/// Gives each header of a tar archive its checksum.
pub fn repaired_tar(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes
        .chunks_mut(BLOCK)
        .filter(|block| block.get(257..262) == Some(b"ustar"))
        .for_each(set_checksum);
    bytes
}

fn set_checksum(header: &mut [u8]) {
    header[148..156].fill(b' ');
    let sum: u32 = header.iter().copied().map(u32::from).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
}

/// A zip archive without compression. A name that ends in a slash is a folder.
pub fn zip(entries: &[Entry]) -> Vec<u8> {
    let (mut bytes, mut directory) = (Vec::<u8>::new(), Vec::<u8>::new());
    for Entry { kind, name, content } in entries {
        // The version that it needs, no flags, no compression, and the first day of 1980.
        let mut fields = vec![10, 0, 0, 0, 0, 0, 0, 0, 0x21, 0];
        fields.extend([checksum(content), length(content), length(content), length(name)].as_flattened());
        let mode: u32 = if *kind == b'2' { 0o120777 } else { 0o104755 };
        let attributes = (mode << 16).to_le_bytes();
        directory.extend(
            [
                &b"PK\x01\x02\x0a\x03"[..],
                &fields,
                &[0; 6],
                &attributes,
                &length(&bytes),
                name,
            ]
            .concat(),
        );
        bytes.extend([&b"PK\x03\x04"[..], &fields, name, content].concat());
    }
    let count = (entries.len() as u16).to_le_bytes();
    let end = [
        &b"PK\x05\x06\0\0\0\0"[..],
        &count,
        &count,
        &length(&directory),
        &length(&bytes),
        &[0; 2],
    ]
    .concat();
    [bytes, directory, end].concat()
}

/// The same bytes as gzip, zstd and xz, with one frame for each piece of this size. The frames hold their bytes as they
/// are, so that the fuzzer can change them.
pub fn compressed(bytes: &[u8], piece: u16) -> [Vec<u8>; 3] {
    [gzip_frame, zstd_frame, xz_frame].map(|frame| bytes.chunks(piece.into()).flat_map(frame).collect())
}

fn gzip_frame(piece: &[u8]) -> Vec<u8> {
    let sizes = [piece.len() as u16, !(piece.len() as u16)].map(u16::to_le_bytes);
    [
        &b"\x1f\x8b\x08\0\0\0\0\0\0\x03\x01"[..],
        sizes.as_flattened(),
        piece,
        &checksum(piece),
        &length(piece),
    ]
    .concat()
}

/// A skippable frame comes first.
fn zstd_frame(piece: &[u8]) -> Vec<u8> {
    let last_block = ((piece.len() << 3) | 1).to_le_bytes();
    [
        &b"\x50\x2a\x4d\x18\x01\0\0\0x"[..],
        b"\x28\xb5\x2f\xfd\0\x30",
        &last_block[..3],
        piece,
    ]
    .concat()
}

fn xz_frame(piece: &[u8]) -> Vec<u8> {
    let checked = |bytes: &[u8]| [bytes, &checksum(bytes)].concat();
    let size = ((piece.len() - 1) as u16).to_be_bytes();
    let mut block = [&checked(b"\x02\0\x21\x01\x08\0\0\0")[..], &[1], &size, piece, &[0]].concat();
    let mut index = vec![0, 1];
    for mut number in [block.len(), piece.len()] {
        while number >= 0x80 {
            index.push(number as u8 | 0x80);
            number >>= 7;
        }
        index.push(number as u8);
    }
    block.resize(block.len().next_multiple_of(4), 0);
    index.resize(index.len().next_multiple_of(4), 0);
    let footer = [(index.len() / 4) as u8, 0, 0, 0, 0, 0];
    [
        &b"\xfd7zXZ\0"[..],
        &checked(&[0, 0]),
        &block,
        &checked(&index),
        &checksum(&footer),
        &footer,
        b"YZ",
    ]
    .concat()
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32fast::hash(bytes).to_le_bytes()
}

fn length(bytes: &[u8]) -> [u8; 4] {
    (bytes.len() as u32).to_le_bytes()
}
