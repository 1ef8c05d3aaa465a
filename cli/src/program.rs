//! Checks the program of `pando work` or `pando alert` before its first call, so that a broken deployment fails at once.

use std::env;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::bail;

/// Looks for the program and, if it is a script, for its interpreter.
pub fn check(name: &str) -> anyhow::Result<()> {
    let Some(program) = find(name) else {
        bail!("there is no program {name:?} that is executable")
    };
    match interpreter(&program).filter(|path| !is_executable(Path::new(path))) {
        Some(path) if path.ends_with('\r') => bail!("cannot run {name:?}: it has CRLF line ends; save it with LF"),
        Some(path) => bail!("cannot run {name:?}: its interpreter {path:?} is missing or not executable"),
        None => Ok(()),
    }
}

fn find(name: &str) -> Option<PathBuf> {
    if name.contains('/') {
        return Some(PathBuf::from(name)).filter(|path| is_executable(path));
    }
    env::split_paths(&env::var_os("PATH").unwrap_or_default())
        .map(|folder| folder.join(name))
        .find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
}

fn interpreter(script: &Path) -> Option<String> {
    // Linux reads no more than this of the first line.
    let mut start = [0; 256];
    let length = File::open(script).ok()?.read(&mut start).ok()?;
    let line = start[..length]
        .strip_prefix(b"#!")?
        .split(|byte| *byte == b'\n')
        .next()?;
    str::from_utf8(line)
        .ok()?
        .split([' ', '\t'])
        .find(|word| !word.is_empty())
        .map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_or_interpreter_is_named() {
        assert!(check("sh").is_ok() && check("/bin/sh").is_ok());
        assert!(
            ["no-such-program", "/etc/passwd", "/tmp", ""]
                .iter()
                .all(|name| check(name).is_err())
        );
        let script = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
        let checked = |text: &str| {
            fs::write(&script, text).unwrap();
            check(script.path().to_str().unwrap()).map_err(|error| error.to_string())
        };
        assert_eq!(checked("#! /bin/sh -e\n"), Ok(()));
        assert!(checked("#!/bin/sh\r\n").unwrap_err().contains("CRLF"));
        assert!(
            checked("#!/gone/python3\n")
                .unwrap_err()
                .contains("interpreter \"/gone/python3\"")
        );
    }
}
