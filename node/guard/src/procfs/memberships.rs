//! Reads the cgroups of this process. Their names need not be UTF-8.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::{fs, io};

/// The cgroup of a process in one hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    /// The controllers of the hierarchy, separated by commas. The text is empty for cgroup v2.
    pub controllers: String,
    /// The path of the cgroup, relative to the top of the hierarchy.
    pub path: PathBuf,
}

impl Membership {
    /// The cgroups of this process. The list is empty if the kernel has no cgroups.
    pub fn own() -> io::Result<Vec<Self>> {
        match fs::read("/proc/self/cgroup") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            table => Ok(Self::parse_all(&table?)),
        }
    }

    /// Reads the content of `/proc/PID/cgroup`.
    pub fn parse_all(table: &[u8]) -> Vec<Self> {
        table.split(|byte| *byte == b'\n').filter_map(Self::parse).collect()
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.splitn(3, |byte| *byte == b':').skip(1);
        let controllers: String = String::from_utf8_lossy(fields.next()?).into_owned();
        let path: PathBuf = OsStr::from_bytes(fields.next()?).into();
        Some(Self {
            controllers,
            path: path.strip_prefix("/").ok()?.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cgroup_keeps_every_byte_of_its_name() {
        let of = |controllers: &str, path: &[u8]| Membership {
            controllers: controllers.into(),
            path: OsStr::from_bytes(path).into(),
        };
        assert_eq!(
            Membership::parse_all(b"4:cpu,memory:/a:b/donn\xe9es\n0::/\n"),
            [of("cpu,memory", b"a:b/donn\xe9es"), of("", b"")]
        );
    }
}
