//! Reads the notifications that a run sends to `$NOTIFY_SOCKET`, in the protocol of systemd's `sd_notify`.

mod handover;

use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram as StdUnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use pando_node_guard::procfs::{self, descends_from};
use pando_protocol::live::LiveRun;
use pando_protocol::spec::{MAX_TIME, MIN_BACKOFF};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, UCred};
use rustix::process::{Pid, geteuid};
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub use self::handover::SavedNotify;
use super::probe::Prober;
use crate::messages::RunReport;

/// The most time that a child can add to its start or stop timeout by sending `EXTEND_TIMEOUT_USEC=`.
pub const MAX_EXTENSION: Duration = Duration::from_secs(60 * 60);
/// How long failed liveness checks are ignored after a child has sent `RELOADING=1` or `STOPPING=1`. The value is
/// systemd's default timeout.
const EXCUSED_FOR: Duration = Duration::from_secs(90);
/// The pause in reading notifications after an `EXTEND_TIMEOUT_USEC=`. Each of those causes a message to the guard, so
/// the pause keeps a child from flooding it.
const EXTENSION_PAUSE: Duration = Duration::from_millis(20);
/// The most characters in a status text, which must fit into one cell of a table.
const STATUS_CHARACTERS: usize = 200;
/// The most bytes that are read of one notification.
const NOTIFICATION_BYTES: usize = 4096;

/// The state that results from all notifications of a run.
#[derive(Debug, Clone, Default)]
pub struct Notices {
    /// Whether the run has sent `READY=1`.
    pub is_ready: bool,
    /// Whether the run has sent `WATCHDOG=trigger`.
    pub is_triggered: bool,
    /// The time of the last `WATCHDOG=1`.
    pub pinged_at: Option<Instant>,
    /// When the watchdog timer last started anew because the run finished a reload or sent `WATCHDOG_USEC=`.
    pub reset_at: Option<Instant>,
    /// The value of the last `WATCHDOG_USEC=`.
    pub watchdog_interval: Option<Duration>,
    /// The end of the time that the run has requested with `EXTEND_TIMEOUT_USEC=`.
    pub extended_until: Option<Instant>,
    status: Option<String>,
    reloading_since: Option<Instant>,
    stopping_since: Option<Instant>,
    reloads: u64,
}

impl Notices {
    /// The time until which failed liveness checks do not count.
    pub fn excused_until(&self) -> Option<Instant> {
        self.reloading_since
            .max(self.stopping_since)
            .map(|since| since + EXCUSED_FOR)
            .max(self.extended_until)
    }

    /// Applies one notification, and returns the extra time that it requests with `EXTEND_TIMEOUT_USEC=`, if any.
    /// Unknown lines are ignored, as in systemd.
    pub fn take(&mut self, text: &str, now: Instant) -> Option<Duration> {
        let mut extension = None;
        for (key, value) in text.lines().filter_map(|line| line.split_once('=')) {
            match (key, value, value.parse().map(Duration::from_micros)) {
                ("READY", "1", _) => {
                    self.reset_at = self.reloading_since.take().map(|_| now).or(self.reset_at);
                    self.is_ready = true;
                    self.extended_until = None;
                }
                ("RELOADING", "1", _) => {
                    self.reloads += 1;
                    self.reloading_since.get_or_insert(now);
                }
                ("STOPPING", "1", _) => _ = self.stopping_since.get_or_insert(now),
                ("STATUS", "", _) => self.status = None,
                ("STATUS", text, _) => self.status = Some(text.chars().take(STATUS_CHARACTERS).collect()),
                ("WATCHDOG", "1", _) => self.pinged_at = Some(now),
                ("WATCHDOG", "trigger", _) => self.is_triggered = true,
                ("WATCHDOG_USEC", _, Ok(time)) => {
                    let time = if time.is_zero() {
                        MAX_TIME
                    } else {
                        time.clamp(MIN_BACKOFF, MAX_TIME)
                    };
                    self.watchdog_interval = Some(time);
                    self.reset_at = Some(now);
                }
                ("EXTEND_TIMEOUT_USEC", _, Ok(time)) => extension = Some(time.min(MAX_EXTENSION)),
                _ => {}
            }
        }
        self.extended_until = extension.map(|time| now + time).or(self.extended_until);
        extension
    }
}

/// Reads the state that a run has announced through its `$NOTIFY_SOCKET`. The default value is for a run without such a
/// socket, and never changes.
#[derive(Debug, Clone, Default)]
pub struct NoticeWatch(Option<watch::Receiver<Notices>>);

impl NoticeWatch {
    /// The state after the notifications so far.
    pub fn now(&self) -> Notices {
        self.0
            .as_ref()
            .map(|notices| notices.borrow().clone())
            .unwrap_or_default()
    }

    /// Waits for a notification that came after the last call.
    pub async fn changed(&mut self) {
        if let Some(notices) = &mut self.0
            && notices.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    /// The part of the state that users see.
    pub fn shown(&self) -> LiveRun {
        let Notices {
            status,
            reloading_since,
            stopping_since,
            reloads,
            ..
        } = self.now();
        let reloading = reloading_since.is_some();
        let stopping = stopping_since.is_some();
        LiveRun {
            status,
            reloading,
            stopping,
            reloads: self.0.as_ref().map(|_| reloads),
            ..LiveRun::default()
        }
    }
}

/// The notify socket of one run. Notifications from outside its process tree are ignored.
#[derive(Debug, Clone)]
pub struct NotifySocket {
    socket: Arc<UnixDatagram>,
    name: String,
    notices: watch::Sender<Notices>,
}

impl NotifySocket {
    /// Makes a socket in the abstract namespace, which leaves no file behind and which every user can reach.
    ///
    /// Unlike that of the node socket, its name must not have the greatest length, because libsystemd refuses that.
    pub fn make() -> io::Result<Self> {
        let name = format!("pando-{:032x}", rand::random::<u128>());
        let socket = StdUnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        socket.set_nonblocking(true)?;
        rustix::net::sockopt::set_socket_passcred(&socket, true)?;
        Ok(Self {
            socket: Arc::new(UnixDatagram::from_std(socket)?),
            name: format!("@{name}"),
            notices: watch::Sender::default(),
        })
    }

    /// The value of `$NOTIFY_SOCKET`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A view of the notifications that arrive on this socket.
    pub fn watch(&self) -> NoticeWatch {
        NoticeWatch(Some(self.notices.subscribe()))
    }

    /// Reads the notifications of the processes below `reaper`, until the future is dropped.
    pub async fn listen(self, main: Pid, reaper: Pid, prober: Prober) {
        loop {
            // A child that sends without a pause must not occupy this thread.
            tokio::task::yield_now().await;
            let (mut text, sender) = match self.socket.async_io(Interest::READABLE, || receive(&self.socket)).await {
                Ok((text, Some(sender))) => (text, sender),
                Ok((_, None)) => continue,
                Err(error) => return tracing::warn!(socket = self.name, %error, "a notify socket cannot be read"),
            };
            match descends_from(sender.pid, &[main, reaper]) {
                Some(true) => {}
                // The sender or one of its ancestors has already exited, so it is unknown whether the sender belonged
                // to the run. Accept the notification if the sender ran as the same user as the child or the node. From
                // any other user, accept only `READY=1`.
                None if has_user_of(&sender, main) => {}
                None if text.lines().any(|line| line == "READY=1") => text = "READY=1".into(),
                None | Some(false) => continue,
            }
            let mut extension = None;
            self.notices
                .send_modify(|notices| extension = notices.take(&text, Instant::now()));
            if let Some(time) = extension {
                prober.report(RunReport::Extend(time));
                sleep(EXTENSION_PAUSE).await;
            }
        }
    }
}

fn has_user_of(sender: &UCred, main: Pid) -> bool {
    sender.uid == geteuid() || procfs::status(main, "Uid:") == Some(sender.uid.as_raw().to_string())
}

fn receive(socket: &UnixDatagram) -> io::Result<(String, Option<UCred>)> {
    let mut bytes = [0; NOTIFICATION_BYTES];
    // Descriptors that come with a notification are received and closed unused. That also implements `BARRIER=1`, whose
    // sender waits for its descriptor to close as a sign that all earlier notifications were handled.
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmCredentials(1), ScmRights(8))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    let received = rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut bytes)], &mut control, flags)?;
    let sender = control.drain().fold(None, |sender, message| match message {
        RecvAncillaryMessage::ScmCredentials(credentials) => Some(credentials),
        _ => sender,
    });
    Ok((String::from_utf8_lossy(&bytes[..received.bytes]).into_owned(), sender))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_sender_of_a_notification_must_be_a_descendant_of_the_run() {
        let mut child = Command::new("cat")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let own = rustix::process::getpid();
        let below = Pid::from_child(&child);
        assert_eq!(descends_from(below, &[own]), Some(true));
        assert_eq!(descends_from(own, &[below]), Some(false));
        drop(child.stdin.take());
        child.wait().unwrap();
        assert_eq!(descends_from(below, &[own]), None);
    }

    #[test]
    fn a_child_cannot_extend_its_timeouts_without_limit() {
        let mut notices = Notices::default();
        let now = Instant::now();
        assert_eq!(
            notices.take(&format!("EXTEND_TIMEOUT_USEC={}\nX=1\n\n=", u64::MAX), now),
            Some(MAX_EXTENSION)
        );
        notices.take("READY=1\nEXTEND_TIMEOUT_USEC=-1", now);
        assert_eq!(
            notices.excused_until(),
            None,
            "time for the start does not excuse the running child"
        );
        notices.take("RELOADING=1", now);
        notices.take(&format!("RELOADING=1\nSTATUS={}", "ä".repeat(999)), now + EXCUSED_FOR);
        assert_eq!(notices.excused_until(), Some(now + EXCUSED_FOR));
        assert_eq!(notices.status, Some("ä".repeat(STATUS_CHARACTERS)));
    }
}
