//! Builds the environment of a child. A child inherits only `PATH`, `HOME`, `LANG` and `TZ` from the node.
//!
//! | variable | value |
//! | --- | --- |
//! | `PATH` `HOME` `LANG` `TZ` | the node's values, if set, with the folder of its program appended to `PATH` |
//! | `HOME` `TMPDIR` | with the key `confine`, folders of the child and of the run, which `setup` adds |
//! | the spec's `env` | overrides all of these |
//! | `PANDO_PATH` | the child's path: `/shop/web` |
//! | `PANDO_INCARNATION` | the number of this run: a fencing token that grows from run to run |
//! | `PANDO_NODE` `PANDO_TREE` `PANDO_SESSION` | the node, the tree and the session id of the run |
//! | `PANDO_PARAM_…` | the parameters of a spawned child |
//! | `PANDO_SCHEDULED_FOR` | only for a run that the schedule of a job has started |
//! | `PANDO_MARK` | the mark of the node's data folder, by which leftovers are found |
//! | `PANDO_DEV` | only on a node of `pando dev` |
//! | `NOTIFY_SOCKET` | only if the spec's `ready` or `alive` is `notify` |
//! | `WATCHDOG_USEC` | only if `alive` is `notify` |
//! | `PANDO_INDEX` | only for a worker of a pool |
//! | `PORT` | the main port, unless the spec's `env` sets it |
//! | `PANDO_PORT_HTTP` and so on | each of the spec's `ports` |
//! | `PANDO_SOCKET` | the socket on which a worker receives messages, if the spec has a `mailbox` |
//! | `PANDO_NODE_SOCKET` `PANDO_NODE_SECRET` | the socket for sending messages, and this run's secret for it |

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path as FilePath;

use pando_node_guard::MARK_VARIABLE;
use pando_protocol::ids::{Incarnation, NodeName, Path, SessionId};
use pando_protocol::job::SCHEDULED_FOR_VARIABLE;
use pando_protocol::spec::ProcessSpec;
use pando_protocol::worker::SOCKET_VARIABLE;
use pando_protocol::{child, timestamp};

use super::ports::RunPorts;

const PASSED_ON: [&str; 4] = ["PATH", "HOME", "LANG", "TZ"];
/// The PATH of children if the node itself has none.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// The variables that all children of a node have in common.
#[derive(Debug, Clone)]
pub struct BaseEnvironment {
    variables: BTreeMap<OsString, OsString>,
}

/// The values that distinguish one run from another.
#[derive(Debug, Clone, Copy)]
pub struct RunIdentity<'a> {
    /// The child.
    pub path: &'a Path,
    /// The run.
    pub incarnation: Incarnation,
    /// The session that the run belongs to.
    pub session: SessionId,
}

/// The sockets and ports of a run, each of which is optional.
#[derive(Clone, Copy, Default)]
pub struct Sockets<'a> {
    /// The name of the socket through which the run sends messages to the node, and the secret with which it
    /// authenticates there.
    pub node: Option<(&'a str, &'a str)>,
    /// The notify socket on which the run reports its readiness.
    pub notify: Option<&'a str>,
    /// The socket on which a worker receives its messages.
    pub worker: Option<&'a FilePath>,
    /// The ports on which the run should listen.
    pub ports: Option<&'a RunPorts>,
}

impl BaseEnvironment {
    /// Copies the inherited variables from the node. `programs` is the folder of the node's program, or `None` if that
    /// is unknown.
    pub fn of_node(node: &NodeName, mark: &str, programs: Option<&FilePath>) -> Self {
        let mut variables: BTreeMap<OsString, OsString> = PASSED_ON
            .iter()
            .chain([&child::DEV_VARIABLE])
            .filter_map(|name| Some((OsString::from(name), std::env::var_os(name)?)))
            .collect();
        let path = variables.remove(OsStr::new("PATH")).filter(|path| !path.is_empty());
        variables.insert(
            "PATH".into(),
            append(path.unwrap_or_else(|| DEFAULT_PATH.into()), programs),
        );
        variables.insert("PANDO_NODE".into(), node.as_str().into());
        variables.insert(MARK_VARIABLE.into(), mark.into());
        Self { variables }
    }

    /// The whole environment of a run, as `KEY=VALUE`, sorted by key.
    pub fn of_run(&self, run: RunIdentity<'_>, spec: &ProcessSpec, sockets: Sockets<'_>) -> Vec<Vec<u8>> {
        let mut variables = self.variables.clone();
        if spec.image.is_some() {
            // An image has its own values for these variables.
            PASSED_ON.iter().for_each(|name| _ = variables.remove(OsStr::new(name)));
        }
        // Remove the values inherited from the node for the variables that the reaper sets later. Those are the
        // variables that come from files, and `HOME` if the child runs as another user. The reaper never overwrites a
        // variable, so an inherited value would otherwise win.
        for name in spec
            .env_files
            .keys()
            .map(String::as_str)
            .chain(spec.run_as.as_ref().map(|_| "HOME"))
        {
            variables.remove(OsStr::new(name));
        }
        for (key, value) in &spec.env {
            // Skip names that begin with `PANDO_`. The spec parser refuses them, but a spec from an older version may
            // still have them.
            if !key.starts_with("PANDO_") {
                variables.insert(key.into(), value.into());
            }
        }
        for (name, value) in spec.parameters().into_iter().flatten() {
            let variable = format!("PANDO_PARAM_{}", name.to_ascii_uppercase());
            variables.extend(value.as_ref().map(|value| (variable.into(), value.into())));
        }
        let path = spec.exec.as_ref().map_or(run.path, |exec| &exec.child);
        let own = [
            ("PANDO_PATH", path.to_string()),
            ("PANDO_TREE", path.tree().to_string()),
            ("PANDO_INCARNATION", run.incarnation.0.to_string()),
            ("PANDO_SESSION", run.session.0.to_string()),
        ];
        variables.extend(own.map(|(key, value)| (key.into(), value.into())));
        let port = |name: Option<&str>| sockets.ports?.number(name);
        for named in &spec.ports {
            variables
                .extend(port(Some(&named.name)).map(|number| (named.variable().into(), number.to_string().into())));
        }
        let sets_port = spec.sets_variable("PORT");
        let index = if spec.parameters().is_none() {
            run.path.index()
        } else {
            None
        };
        let main_port = if sets_port { None } else { port(None) };
        let numbers = [
            ("PANDO_INDEX", index.map(u128::from)),
            ("PORT", main_port.map(u128::from)),
            // `WATCHDOG_PID` stays unset, so that any process of the run may send `WATCHDOG=1`.
            ("WATCHDOG_USEC", spec.watchdog().map(|every| every.as_micros())),
        ];
        variables.extend(
            numbers
                .into_iter()
                .filter_map(|(key, number)| Some((key.into(), number?.to_string().into()))),
        );
        if let Some(time) = spec.job.as_ref().and_then(|job| job.scheduled_for) {
            variables.insert(SCHEDULED_FOR_VARIABLE.into(), timestamp::to_second(time).into());
        }
        if let Some(socket) = sockets.notify {
            variables.insert("NOTIFY_SOCKET".into(), socket.into());
        }
        if let Some((socket, secret)) = sockets.node {
            variables.insert(child::SOCKET_VARIABLE.into(), socket.into());
            variables.insert(child::SECRET_VARIABLE.into(), secret.into());
        }
        if let Some(socket) = sockets.worker {
            variables.insert(SOCKET_VARIABLE.into(), socket.into());
        }
        variables.into_iter().map(|(key, value)| entry(key, &value)).collect()
    }
}

/// The names of the variables that a run only inherits from its node, so that an `env_file` may override them.
pub fn inherited(spec: &ProcessSpec) -> Vec<String> {
    PASSED_ON
        .into_iter()
        .filter(|name| !spec.sets_variable(name) && !spec.variable_files.is_empty())
        .map(String::from)
        .collect()
}

fn append(path: OsString, folder: Option<&FilePath>) -> OsString {
    let Some(folder) = folder.filter(|folder| !folder.as_os_str().as_bytes().contains(&b':')) else {
        return path;
    };
    if std::env::split_paths(&path).any(|known| known == folder) {
        return path;
    }
    let mut bytes = path.into_vec();
    bytes.push(b':');
    bytes.extend(folder.as_os_str().as_bytes());
    OsString::from_vec(bytes)
}

fn entry(key: OsString, value: &OsStr) -> Vec<u8> {
    let mut bytes = key.into_vec();
    bytes.push(b'=');
    bytes.extend(value.as_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process() -> ProcessSpec {
        ProcessSpec::new(pando_protocol::spec::Command {
            program: "true".into(),
            args: Vec::new(),
        })
    }

    #[test]
    fn a_child_gets_four_variables_of_the_node_plus_those_of_its_spec_and_of_pando() {
        let base = BaseEnvironment::of_node(&"n1".parse().unwrap(), "m", Some(FilePath::new("/opt/pando")));
        let mut spec = process();
        spec.env = [("HOME".into(), "/there".into()), ("COLOUR".into(), "red".into())].into();
        let path = "/shop/web".parse().unwrap();
        let run = RunIdentity {
            path: &path,
            incarnation: Incarnation(7),
            session: SessionId(3),
        };
        let sockets = Sockets {
            node: Some(("@n", "word")),
            notify: Some("@x"),
            worker: Some(FilePath::new("/run/s")),
            ports: None,
        };
        let environment: Vec<String> = base
            .of_run(run, &spec, sockets)
            .into_iter()
            .map(|entry| String::from_utf8(entry).unwrap())
            .collect();
        for expected in [
            "COLOUR=red",
            "HOME=/there",
            "NOTIFY_SOCKET=@x",
            "PANDO_INCARNATION=7",
            "PANDO_MARK=m",
            "PANDO_NODE=n1",
            "PANDO_NODE_SECRET=word",
            "PANDO_NODE_SOCKET=@n",
            "PANDO_PATH=/shop/web",
            "PANDO_SESSION=3",
            "PANDO_SOCKET=/run/s",
            "PANDO_TREE=shop",
        ] {
            assert!(
                environment.contains(&expected.to_owned()),
                "{expected} is missing in {environment:?}"
            );
        }
        let path = environment.iter().find(|entry| entry.starts_with("PATH=")).unwrap();
        assert!(path.ends_with(":/opt/pando"), "{path}");
        let known = |entry: &&String| !["LANG=", "TZ=", "PATH="].iter().any(|prefix| entry.starts_with(prefix));
        assert_eq!(environment.iter().filter(known).count(), 12, "{environment:?}");
    }
}
