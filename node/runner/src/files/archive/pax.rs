//! Reads the three pax formats for sparse files, which the tar library does not handle.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use super::{BLOCK, damaged};

/// The most parts of a sparse file. Their list is kept in memory, and a file with more is refused.
const MAX_PARTS: u64 = 1 << 20;
/// The length at which a tar header cuts off a name.
const NAME_FIELD: usize = 100;

#[derive(Default)]
pub(super) struct PaxRecords {
    /// The true name of a sparse file.
    pub name: Option<PathBuf>,
    /// Whether the record with the name may be lost.
    pub may_have_wrong_name: bool,
    /// The size of a sparse file with its holes. It is `None` for other entries.
    pub sparse_size: Option<u64>,
    /// The offset and the length of each part that has data, in turn.
    map: Vec<u64>,
    /// Whether the map stands at the start of the entry's content instead.
    is_map_in_content: bool,
}

impl PaxRecords {
    pub fn of(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<Self> {
        let mut found = Self::default();
        let mut has_line_break = false;
        for record in entry.pax_extensions()?.into_iter().flatten() {
            let Ok(record) = record else {
                has_line_break = true;
                continue;
            };
            let value = record.value_bytes();
            match record.key_bytes().strip_prefix(b"GNU.sparse.").unwrap_or_default() {
                b"name" => found.name = Some(OsStr::from_bytes(value).into()),
                b"size" | b"realsize" => found.sparse_size = Some(number(value)?),
                b"offset" | b"numbytes" => found.map.push(number(value)?),
                b"map" => {
                    found.map = value
                        .split(|byte| *byte == b',')
                        .map(number)
                        .collect::<io::Result<_>>()?;
                }
                b"major" => found.is_map_in_content = number(value)? > 0,
                _ => {}
            }
        }
        // The library drops a record with a line break. That does no harm unless it then uses a wrong name.
        let lacks_name = found.sparse_size.is_some() && found.name.is_none();
        found.may_have_wrong_name = has_line_break && (lacks_name || may_have_cut_name(entry));
        Ok(found)
    }

    /// Writes the content of a sparse file of this size, with zeros for its holes.
    pub fn expand(self, size: u64, content: impl Read, target: &mut impl io::Write) -> io::Result<()> {
        let mut content = BufReader::new(content);
        let map = if self.is_map_in_content {
            read_map(&mut content)?
        } else {
            self.map
        };
        let mut written = 0;
        for part in map.chunks(2).chain([[size, 0].as_slice()]) {
            let &[offset, length] = part else { return Err(damaged()) };
            if offset < written || offset.saturating_add(length) > size {
                return Err(damaged());
            }
            written += io::copy(
                &mut io::repeat(0)
                    .take(offset - written)
                    .chain(content.by_ref().take(length)),
                target,
            )?;
            if written != offset + length {
                return Err(damaged());
            }
        }
        if content.fill_buf()?.is_empty() {
            Ok(())
        } else {
            Err(damaged())
        }
    }
}

fn may_have_cut_name(entry: &tar::Entry<'_, impl Read>) -> bool {
    entry.path_bytes().len() == NAME_FIELD || entry.link_name_bytes().is_some_and(|name| name.len() == NAME_FIELD)
}

/// Reads the number of parts and the map. Each number has a line, and zeros fill the last block.
fn read_map(content: &mut impl BufRead) -> io::Result<Vec<u64>> {
    let mut used = 0;
    let mut next = || {
        let mut line = Vec::new();
        used += content.by_ref().take(BLOCK).read_until(b'\n', &mut line)? as u64;
        number(line.trim_ascii_end())
    };
    let parts = next()?;
    if parts > MAX_PARTS {
        return Err(io::Error::other(format!(
            "it has more than {MAX_PARTS} holes: pack it without --sparse"
        )));
    }
    let map = (0..2 * parts).map(|_| next()).collect::<io::Result<_>>()?;
    io::copy(&mut content.take(used.next_multiple_of(BLOCK) - used), &mut io::sink())?;
    Ok(map)
}

fn number(text: &[u8]) -> io::Result<u64> {
    String::from_utf8_lossy(text).parse().map_err(|_| damaged())
}
