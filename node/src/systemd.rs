//! What a node does only as a systemd service with `Type=notify`.

use std::fs::File;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::PathBuf;

use pando_protocol::client::identity::{CA_FILE, CERTIFICATE_FILE, KEY_FILE};

const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends lines such as `READY=1` to systemd, if it has asked for them. This never blocks.
pub fn notify(lines: &str) {
    let Some(socket) = std::env::var_os(SOCKET_VARIABLE) else { return };
    let send = || {
        let address = match socket.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(&socket),
        };
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        sender.send_to_addr(lines.as_bytes(), &address?)
    };
    if let Err(error) = send() {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

/// Says what to do if a service cannot read its certificate. A new installation lacks its other settings too, so this
/// is checked before them.
#[expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]
pub fn missing_certificate() -> Option<String> {
    std::env::var_os(SOCKET_VARIABLE)?;
    let has_flag = std::env::args_os().any(|word| word.as_bytes().starts_with(b"--identity"));
    let folder = PathBuf::from(std::env::var_os("PANDO_NODE_IDENTITY").filter(|_| !has_flag)?);
    let shown = folder.display();
    [CERTIFICATE_FILE, KEY_FILE, CA_FILE].into_iter().find_map(|file| match File::open(folder.join(file)).err()?.kind() {
        io::ErrorKind::NotFound => Some(format!(
            "{shown}/{file} is missing: create this node's certificate with `pando certs --ca ca --node NAME`, copy \
             ca.pem, cert.pem and key.pem into {shown}, and start the service again"
        )),
        io::ErrorKind::PermissionDenied => Some(format!(
            "the service may not read {shown}/{file}: run `chown -R pando: {shown}`, and start the service again"
        )),
        _ => None,
    })
}
