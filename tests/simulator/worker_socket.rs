//! Simulates a worker's end of the socket to its node.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;

use serde_json::Value;

pub struct WorkerSocket {
    socket: UnixStream,
    unread: Vec<u8>,
}

impl WorkerSocket {
    /// The socket is gone if the node has died meanwhile.
    pub fn connect(path: &[u8]) -> Option<Self> {
        let socket = UnixStream::connect(OsStr::from_bytes(path)).ok()?;
        socket.set_nonblocking(true).expect("a socket can be made non-blocking");
        Some(Self {
            socket,
            unread: Vec::new(),
        })
    }

    pub fn send(&mut self, line: &Value) {
        // A node that is gone reads nothing.
        _ = self.socket.write_all(format!("{line}\n").as_bytes());
    }

    /// The whole lines that have arrived.
    pub fn receive(&mut self) -> Vec<Value> {
        let mut lines = Vec::new();
        let known = self.unread.len();
        // The usual error says that nothing more has arrived.
        _ = self.socket.read_to_end(&mut self.unread);
        if !self.unread[known..].contains(&b'\n') {
            return lines;
        }
        while let Some(length) = self.unread.iter().position(|byte| *byte == b'\n') {
            let line: Value = serde_json::from_slice(&self.unread[..length]).expect("the node sends lines of JSON");
            self.unread.drain(..=length);
            assert_ne!(line["type"], "error", "the node refused a correct line: {line}");
            lines.push(line);
        }
        lines
    }
}
