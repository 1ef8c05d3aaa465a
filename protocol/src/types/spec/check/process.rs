//! Checks the keys of one process: its command, its environment and its readiness.

use std::time::Duration;

use super::{Check, Written};
use crate::types::ids::Path;
use crate::types::spec::files::MAX_TREE_FILES;
use crate::types::spec::{
    Attempts, Command, Label, LivenessCheck, MAX_COMMAND_BYTES, MIN_BACKOFF, ProcessSpec, Ready, Shutdown,
    expand_variables,
};

/// Each file of a log must hold the longest line, and a search by time may have to read the whole log.
const LOG_SIZES: std::ops::RangeInclusive<u64> = 64 << 10..=1 << 30;

/// The most paths in `sends_to`. The target of each message that the child sends is compared with all of them.
const MAX_SENDS_TO: usize = 100;
/// The most files in a child's `env_file`. The node reads all of them at each start of the child.
const MAX_VARIABLE_FILES: usize = 16;

impl Check {
    pub(super) fn process(&mut self, at: &Path, spec: &ProcessSpec) {
        if let Some(mailbox) = &spec.mailbox {
            self.worker_on_disconnect(at, spec.on_disconnect);
            self.mailbox(at, mailbox);
        }
        if !spec.runs_command_of_image() {
            self.command(at, "command", &spec.command);
        }
        if let Some((key, what)) = spec.mistake_in_image() {
            self.refuse(at, key, what);
        }
        if let Some(what) = spec.mistake_in_variable_files() {
            self.refuse(at, "env_file", what);
        }
        self.environment(at, spec);
        if spec.expand_env {
            self.references(at, spec);
        }
        if spec.cwd.as_deref().is_some_and(leaves_its_folder) {
            let what =
                "leaves the child's own folder by ..: a relative path stays below it; write the whole path, from /";
            self.refuse(at, "cwd", what);
        }
        if spec
            .cwd
            .as_ref()
            .is_some_and(|cwd| cwd.is_empty() || cwd.contains('\0'))
        {
            let what =
                "not a folder name: it is empty or contains NUL; leave the key out for a folder of the child's own";
            self.refuse(at, "cwd", what);
        }
        if let Some(what) = spec.mistake_in_files() {
            self.refuse(at, "files", what);
        }
        self.has_packages |= spec.all_packages().next().is_some();
        self.files += spec.files.len();
        if self.files > MAX_TREE_FILES && self.files - spec.files.len() <= MAX_TREE_FILES {
            self.refuse(
                at,
                "files",
                format!("a tree may have at most {MAX_TREE_FILES} files: pack them into an archive"),
            );
        }
        if let Some(Attempts::Limited(most)) = spec.max_node_losses {
            self.count(at, "max_node_losses", most, crate::types::spec::NODE_LOSSES);
        }
        if spec.is_attached && spec.abandon_after().is_none() {
            self.refuse(at, "", "only a task can pass its input and output on to a client");
        }
        if spec.exec.is_some() && !(spec.is_attached && self.is_task) {
            self.refuse(
                at,
                "",
                "only a task with a client can run like another child: use `pando exec`",
            );
        }
        if spec.sends_to.len() > MAX_SENDS_TO {
            let what =
                format!("at most {MAX_SENDS_TO} paths are allowed: name a supervisor above the mailboxes instead");
            self.refuse(at, "sends_to", what);
        }
        if spec.log_size.is_some_and(|bytes| !LOG_SIZES.contains(&bytes)) {
            self.refuse(at, "log_size", "a child keeps from 64KiB to 1GiB of log");
        }
        if spec.slots == 0 {
            self.refuse(at, "slots", "a child takes at least 1 slot");
        }
        match spec.shutdown {
            Shutdown::Grace(Duration::ZERO) => {
                self.refuse(at, "shutdown", "zero: say \"brutal_kill\" to stop without grace");
            }
            Shutdown::Grace(grace) => self.time(at, "shutdown", grace),
            Shutdown::BrutalKill | Shutdown::Infinity => {}
        }
        self.ready(at, &spec.ready);
        self.health(at, spec);
        self.confinement(at, spec);
        if spec.place.stay && spec.on_every_node {
            self.refuse(
                at,
                "place.stay",
                "a child on every node never moves anyway: remove this key",
            );
        } else if spec.place.stay && spec.is_transitory() {
            self.refuse(
                at,
                "place.stay",
                "a spawned child or task gets a new folder for each run: use place.node instead",
            );
        }
        if spec.place.node.is_some() && spec.on_every_node {
            self.refuse(
                at,
                "place.node",
                "a child on every node cannot name one node: remove this key or count",
            );
        }
        if spec.place.marker.is_some() {
            self.refuse(
                at,
                "place",
                "only the cluster sets the marker of a folder: leave it out",
            );
        }
        if spec.place.spread.as_ref().is_some_and(|key| !Label::is_key(key)) {
            self.refuse(
                at,
                "place.spread",
                "not the key of a label: of the label zone=a, the key is zone",
            );
        }
        if let (Some(_), Some(group)) = (&spec.place.spread, &self.colocated_by) {
            let what = format!(
                "{group} keeps everything below it on one node, so nothing spreads: remove spread, or set colocate = false \
                 there (the group strategies have it by default)"
            );
            self.refuse(at, "place.spread", what);
        }
        self.on_disconnect(at, spec);
    }

    /// Checks the syntax of the references that `expand_env` replaces.
    fn references(&mut self, at: &Path, spec: &ProcessSpec) {
        let mut commands = vec![("command", &spec.command)];
        if let Ready::Exec { command, .. } = &spec.ready {
            commands.push(("ready.exec", command));
        }
        if let Some(LivenessCheck::Exec(command)) = spec.alive.as_ref().map(|alive| &alive.check) {
            commands.push(("alive.exec", command));
        }
        let words = commands
            .into_iter()
            .flat_map(|(key, one)| one.args.iter().chain([&one.program]).map(move |word| (key, word)));
        let mut words = words.chain(spec.image_args().iter().map(|word| ("args", word)));
        if let Some((key, what)) =
            words.find_map(|(key, word)| Some((key, expand_variables(word, |_| Some("")).err()?)))
        {
            self.refuse(at, key, what);
        }
    }

    fn environment(&mut self, at: &Path, spec: &ProcessSpec) {
        let environment: usize = spec
            .env
            .iter()
            .chain(&spec.env_files)
            .map(|(name, value)| name.len() + value.len() + 2)
            .sum();
        let bytes = environment
            + command_bytes(&spec.command)
            + spec.image_args().iter().map(|arg| arg.len() + 1).sum::<usize>();
        if bytes > MAX_COMMAND_BYTES {
            let what = format!(
                "command and env take {bytes} bytes: at most {MAX_COMMAND_BYTES} are allowed; pass a file instead"
            );
            self.refuse(at, "command", what);
        }
        for (name, value) in spec.env.iter().chain(&spec.env_files) {
            let key = || format!("env.{name}");
            if name.is_empty() || name.contains(['=', '\0']) || value.contains('\0') {
                let what = format!("{name:?} cannot be an environment variable: no empty name, no = in it, no NUL");
                self.refuse(at, &key(), what);
            }
            if name.starts_with("PANDO_") {
                let what = format!("{name:?} is reserved: names that begin with PANDO_ are set by pando");
                self.refuse(at, &key(), what);
            }
        }
    }

    fn ready(&mut self, at: &Path, ready: &Ready) {
        match ready {
            Ready::Started => {}
            Ready::Notify { within } => self.ready_within(at, *within),
            Ready::Exec {
                command,
                within,
                interval,
            } => {
                self.probe(at, "ready.exec", command);
                self.ready_times(at, *within, *interval);
            }
            Ready::Network { within, interval, .. } => self.ready_times(at, *within, *interval),
        }
    }

    pub(super) fn probe(&mut self, at: &Path, key: &str, command: &Command) {
        self.command(at, key, command);
        let bytes = command_bytes(command);
        if bytes > MAX_COMMAND_BYTES {
            self.refuse(
                at,
                key,
                format!("the probe takes {bytes} bytes: at most {MAX_COMMAND_BYTES} are allowed"),
            );
        }
    }

    pub(super) fn ready_times(&mut self, at: &Path, within: Duration, interval: Duration) {
        self.ready_within(at, within);
        self.time(at, "ready.interval", interval);
        if interval < MIN_BACKOFF {
            let interval = Written(interval);
            let least = Written(MIN_BACKOFF);
            self.refuse(
                at,
                "ready.interval",
                format!("{interval} is too short: at least {least}"),
            );
        }
    }

    pub(super) fn ready_within(&mut self, at: &Path, within: Duration) {
        self.time(at, "ready.within", within);
        if within.is_zero() {
            self.refuse(at, "ready.within", "zero: nothing can be ready in no time");
        }
    }

    pub(super) fn command(&mut self, at: &Path, key: &str, command: &Command) {
        if command.program.is_empty() {
            self.refuse(at, key, "an empty command: the first item is the program to run");
        }
        if command.program.contains('\0') || command.args.iter().any(|arg| arg.contains('\0')) {
            self.refuse(at, key, "a command cannot contain a NUL character");
        }
    }
}

/// Whether a relative path contains `..`, and so may leave the folder in which it begins. Absolute paths are not
/// restricted.
fn leaves_its_folder(cwd: &str) -> bool {
    !cwd.starts_with('/') && cwd.split('/').any(|part| part == "..")
}

impl ProcessSpec {
    fn mistake_in_variable_files(&self) -> Option<String> {
        if self.variable_files.len() > MAX_VARIABLE_FILES {
            return Some(format!(
                "a child may have at most {MAX_VARIABLE_FILES} files of variables"
            ));
        }
        let is_bad = |path: &&String| !is_plain_path(path) || leaves_its_folder(path);
        let bad = self.variable_files.iter().find(is_bad)?;
        Some(format!(
            "{:?} is not possible: write a whole path on the node, or a path below the child's own folder",
            bad.chars().take(80).collect::<String>()
        ))
    }
}

/// Whether a path is not empty, has no control characters, and is not too long for the kernel.
pub(in crate::types::spec) fn is_plain_path(path: &str) -> bool {
    (1..1_024).contains(&path.len()) && !path.contains(char::is_control)
}

fn command_bytes(command: &Command) -> usize {
    command.program.len() + 1 + command.args.iter().map(|arg| arg.len() + 1).sum::<usize>()
}
