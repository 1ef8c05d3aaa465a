//! The bounds of health checks.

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
        } else if let Some(name) = &check.port_name {
            self.declared_port(at, &key, name, spec);
        } else if check.port.is_none() && spec.all_ports().any(|port| port.name == check.host) {
            self.refuse(at, &key, format!("the name of a port needs a colon before it: write \":{}\"", check.host));
        } else if let (None, None, Some(first)) = (check.port, spec.main_port(), spec.ports.first()) {
            let example = format!(":{}{}", first.name, check.path.as_deref().unwrap_or_default());
            self.refuse(at, &key, format!("the child has several ports: name one, as in {kind} = {example:?}"));
        } else if check.port.is_none() && !spec.has_ports() {
            self.refuse(
                at,
                &key,
                format!("the check has no port: write {kind} = {example}, or give the child the key port or ports"),
            );
        }
    }
}
