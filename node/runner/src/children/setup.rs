//! Turns the spec of a child into a start order for the guard.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path as FilePath, PathBuf};

use pando_node_guard::cgroups::{Cgroups, RunCgroup};
use pando_node_guard::container::ContainerPlan;
use pando_node_guard::messages::{Confinement, FolderAccess, Outlives, RunId, StartOrder};
use pando_protocol::ids::{Incarnation, SessionId};
use pando_protocol::package::OWN_FOLDER_IN_CONTAINER;
use pando_protocol::spec::{BYTECODE_CACHE, Command, ProcessSpec, Signal};
use serde::{Deserialize, Serialize};

use super::Confining;
use super::environment::{BaseEnvironment, RunIdentity, Sockets, inherited};
use super::preparing::ConfinedPaths;
use super::private_folders::TemporaryFolder;
use crate::files::unpacked_folder;
use crate::own_folder;

/// The environment, folder, user and limits with which a run and its health check commands start.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunSetup {
    incarnation: Incarnation,
    session: SessionId,
    environment: Vec<Vec<u8>>,
    folder: Vec<u8>,
    make_folder: bool,
    outlives: Outlives,
    confinement: Box<Confinement>,
    container: Option<Box<ContainerPlan>>,
    /// The spec key `args`.
    image_args: Vec<String>,
}

impl RunSetup {
    /// Determines the environment and the working folder. `work` is the folder that holds the folders of all children.
    pub fn of(
        base: &BaseEnvironment,
        work: &FilePath,
        cgroups: &Cgroups,
        run: RunIdentity<'_>,
        spec: &ProcessSpec,
        sockets: Sockets<'_>,
    ) -> Self {
        let own_folder = own_folder::used_by(run.path, run.incarnation, spec);
        let (folder, make_folder) = working_folder(work.join(&own_folder), spec);
        let mut access = FolderAccess {
            is_read_only: spec.is_read_only,
            scratch: spec.scratch_folders().map(String::from).collect(),
        };
        access
            .scratch
            .extend(spec.needs_bytecode_cache().then(|| BYTECODE_CACHE.into()));
        let container = spec.image.as_ref().map(|image| {
            Box::new(ContainerPlan {
                run: run.incarnation.0,
                image: unpacked_folder(work.parent().unwrap_or(work), &image.archive),
                work: work.to_owned(),
                own_folder: own_folder.clone(),
                cwd: spec.cwd.clone(),
                run_as: spec.run_as.as_deref().cloned().unwrap_or_default(),
                umask: spec.umask,
                mounts: image.mounts.clone(),
                closes_ports: image.closes_ports,
                keeps_entry_point: image.args.is_some() && spec.runs_command_of_image(),
                uses_signal_of_image: spec.has_new_archives
                    && spec.stop_signal == Signal::TERM
                    && !image.stops_with_sigterm,
                expands_command: spec.expand_env,
                is_guest: spec.exec.is_some(),
                has_terminal: spec.exec.as_ref().is_some_and(|exec| exec.terminal.is_some()),
                worker_socket: sockets.worker.map(Into::into),
                cgroup: cgroups.of_run(run.incarnation),
                limits: spec.resource_limits(),
                access: access.clone(),
            })
        });
        // runc must run as root, so for a container it sets the user and the umask itself.
        let is_plain = container.is_none();
        let worker_socket = match sockets.worker {
            Some(socket) => Some(socket.to_owned()),
            None if spec.stops_only_main && is_plain => Some(work.join(&own_folder)),
            None => None,
        };
        let mut setup = Self {
            container,
            image_args: spec.image_args().to_vec(),
            incarnation: run.incarnation,
            session: run.session,
            environment: base.of_run(run, spec, sockets),
            folder: folder.as_os_str().as_bytes().to_vec(),
            make_folder,
            outlives: Outlives::of(spec),
            confinement: Box::new(Confinement {
                run_as: if is_plain {
                    spec.run_as.as_deref().cloned()
                } else {
                    None
                },
                umask: if is_plain { spec.umask } else { None },
                variable_files: spec.variable_files.to_vec(),
                inherited: inherited(spec),
                is_container: !is_plain,
                expands_command: spec.expand_env && is_plain,
                env_files: spec.env_files.clone(),
                limits: spec.resource_limits(),
                cgroup: cgroups.of_run(run.incarnation),
                work: work.as_os_str().as_bytes().to_vec(),
                own_folder,
                worker_socket: worker_socket.map(|socket| socket.as_os_str().as_bytes().to_vec()),
                hidden: Vec::new(),
                temporary_folder: None,
                access,
            }),
        };
        if !is_plain {
            setup.set_bytecode_cache(spec, OWN_FOLDER_IN_CONTAINER.as_ref());
        }
        setup
    }

    /// Gives the run what the key `confine` asks for, as far as this node can.
    pub fn confine(&mut self, spec: &ProcessSpec, node: &Confining, paths: ConfinedPaths) {
        self.confinement.hidden = Vec::from_iter(paths.hidden.iter().map(|path| path.as_os_str().as_bytes().to_vec()));
        self.confinement.run_as = node.account_of(spec);
        let work = PathBuf::from(OsStr::from_bytes(&self.confinement.work));
        let own = work.join(&self.confinement.own_folder);
        if let Some(place) = paths.home {
            self.set_default("HOME", &work.join(place.of(&self.confinement.own_folder)));
        }
        if !self.confinement.hidden.is_empty() {
            self.set_bytecode_cache(spec, &own);
        }
        if let Some(TemporaryFolder { path, short_path }) = paths.temporary_folder {
            self.confinement.temporary_folder = Some(path.as_os_str().as_bytes().to_vec());
            self.set_default("TMPDIR", &short_path);
        }
    }

    /// Tells Python where to keep its bytecode. `own` is the child's own folder, as the run sees it.
    fn set_bytecode_cache(&mut self, spec: &ProcessSpec, own: &FilePath) {
        if spec.needs_bytecode_cache() && !spec.sets_variable("PYTHONPYCACHEPREFIX") {
            self.set_default("PYTHONPYCACHEPREFIX", &own.join(BYTECODE_CACHE));
        }
    }

    /// Sets a variable that an `env_file` may still override.
    fn set_default(&mut self, name: &str, value: &FilePath) {
        let start = format!("{name}=").into_bytes();
        self.environment.retain(|entry| !entry.starts_with(&start));
        self.environment.push([&start, value.as_os_str().as_bytes()].concat());
        self.confinement.inherited.push(name.into());
    }

    /// Gives a task of `pando exec` the variables that only the run of its child has, such as the ports.
    pub fn borrow_variables(&mut self, child: &Self) {
        let has = |entry: &[u8], start: &str| entry.starts_with(start.as_bytes());
        for start in ["PORT=", "PANDO_PORT_", "PANDO_PARAM_", "PANDO_INDEX="] {
            if !self.environment.iter().any(|entry| has(entry, start)) {
                self.environment
                    .extend(child.environment.iter().filter(|entry| has(entry, start)).cloned());
            }
        }
    }

    /// The cgroup of the run, if the node has cgroups.
    pub fn cgroup(&self) -> Option<RunCgroup> {
        self.confinement.cgroup.clone()
    }

    /// The session that the run was started under.
    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Whether the run survives the end of its session.
    pub fn survives_disconnect(&self) -> bool {
        self.outlives != Outlives::Never
    }

    /// Builds the guard's order to start `command` in the run's environment and folder. `probe` is 0 for the child
    /// itself, and otherwise the number of a health check.
    pub fn order(&self, probe: u32, command: &Command) -> StartOrder {
        let mut confinement = self.confinement.clone();
        // A health check runs outside the child's cgroup and resource limits. It must neither use up the child's
        // resources nor fail because the child has used them up.
        if probe > 0 {
            (confinement.limits, confinement.cgroup) = Default::default();
        }
        let image_args: &[String] = if probe == 0 { &self.image_args } else { &[] };
        let arguments = std::iter::once(&command.program)
            .chain(&command.args)
            .chain(image_args)
            .cloned();
        StartOrder {
            run: RunId {
                incarnation: self.incarnation,
                probe,
            },
            session: self.session,
            command: match &self.container {
                Some(plan) => plan.command(probe > 0, arguments.skip(command.program.is_empty().into())),
                None => arguments.collect(),
            },
            environment: self.environment.clone(),
            folder: self.folder.clone(),
            make_folder: self.make_folder,
            outlives: self.outlives,
            confinement,
            not_before: None,
        }
    }
}

/// The working folder, and whether to create it if it is missing. A folder inside the child's own folder is created,
/// but an absolute path from the spec is not.
fn working_folder(own: PathBuf, spec: &ProcessSpec) -> (PathBuf, bool) {
    let cwd = if spec.image.is_none() {
        spec.cwd.as_deref()
    } else {
        None
    };
    match cwd.map(FilePath::new) {
        None => (own, true),
        Some(folder) if folder.is_absolute() => (folder.to_owned(), false),
        Some(folder) => (own.join(folder), true),
    }
}
