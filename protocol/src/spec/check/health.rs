//! The bounds of health checks and ports.

use super::{Check, Written};
use crate::ids::Path;
use crate::spec::{LivenessCheck, LivenessSpec, MAX_ATTEMPTS, MIN_BACKOFF, NetworkCheck, ProcessSpec, Ready, Signal};

impl Check {
    pub(super) fn health(&mut self, at: &Path, spec: &ProcessSpec) {
        if let Ready::Network { check, .. } = &spec.ready {
            self.network(at, "ready", check, spec);
        }
        if spec.reload_signal.is_some_and(|signal| signal == Signal::KILL || Some(signal) == Signal::named("SIGSTOP")) {
            self.refuse(at, "reload_signal", "no program can handle this signal: use one such as \"SIGHUP\"");
        }
        let Some(LivenessSpec { check, every, timeout, failures }) = spec.alive.as_deref() else { return };
        match check {
            LivenessCheck::Exec(command) => self.probe(at, "alive.exec", command),
            LivenessCheck::Network(check) => self.network(at, "alive", check, spec),
            LivenessCheck::Notify => {}
        }
        if *every < MIN_BACKOFF {
            self.refuse(at, "alive.every", format!("the pause is too short: at least {}", Written(MIN_BACKOFF)));
        }
        if timeout.is_zero() && *check != LivenessCheck::Notify {
            self.refuse(at, "alive.timeout", "zero: every check would fail; give it time, such as \"5s\"");
        }
        self.time(at, "alive.every", *every);
        self.time(at, "alive.timeout", *timeout);
        self.count(at, "alive.failures", *failures, 1..=MAX_ATTEMPTS);
    }

    fn network(&mut self, at: &Path, table: &str, check: &NetworkCheck, spec: &ProcessSpec) {
        let (kind, example) = if check.path.is_some() { ("http", "\":8080/health\"") } else { ("tcp", "8080") };
        let key = format!("{table}.{kind}");
        if let Err(why) = check.validate() {
            self.refuse(at, &key, why);
        } else if check.port.or(spec.port).is_none() {
            self.refuse(
                at,
                &key,
                format!("the check has no port: write {kind} = {example}, or give the child the key port"),
            );
        }
    }

    /// `count` is the number of workers if the child is a pool.
    pub(super) fn ports(&mut self, at: &Path, spec: &ProcessSpec, count: Option<u32>) {
        let Some(port) = spec.port else { return };
        self.count(at, "port", port.into(), 1..=u16::MAX.into());
        match count {
            Some(count) if u64::from(port) + u64::from(count) > 1 << 16 => {
                self.refuse(at, "port", format!("{count} workers would need ports above 65535: choose a lower port"));
            }
            None if at.index().is_some() => {
                let what = "the id of this child is a number, which would be added to its port as in a pool: rename it";
                self.refuse(at, "port", what);
            }
            _ => {}
        }
        if spec.env.contains_key("PORT") || spec.env_files.contains_key("PORT") {
            self.refuse(at, "env.PORT", "the key port sets this variable: remove one of the two");
        }
    }
}
