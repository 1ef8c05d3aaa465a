//! Holds what differs between Linux and macOS, apart from the commands that only Linux has.

pub use self::own::*;

#[cfg(not(target_os = "macos"))]
mod own {
    use std::path::PathBuf;

    /// The program that opens a link in the default browser.
    pub const LINK_OPENER: &str = "xdg-open";
    /// The usual command that installs a package.
    pub const INSTALLER: &str = "apt install";
    /// The files that the desktop writes into any folder.
    pub const DESKTOP_FILES: [&str; 0] = [];

    /// A path that has the device and the inode of standard input, if that is a file.
    pub fn standard_input_path() -> PathBuf {
        "/dev/stdin".into()
    }
}

#[cfg(target_os = "macos")]
mod own {
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;
    use std::path::PathBuf;

    pub const LINK_OPENER: &str = "open";
    pub const INSTALLER: &str = "brew install";
    pub const DESKTOP_FILES: [&str; 1] = [".DS_Store"];

    /// Here `/dev/stdin` is no link to the file, and may show another device. A pipe has no path.
    pub fn standard_input_path() -> PathBuf {
        match rustix::fs::getpath(std::io::stdin()) {
            Ok(path) => OsString::from_vec(path.into_bytes()).into(),
            Err(_) => "/dev/stdin".into(),
        }
    }
}
