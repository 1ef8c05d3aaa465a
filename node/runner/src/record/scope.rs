//! Identifies the environment (the *scope*) in which a node process runs.
//! At its start, a node takes the guard's lock and searches for leftover processes (a *sweep*). A free lock and an
//! empty search prove that the previous node process has left no children only if both processes have the same scope.
//!
//! A data folder can be copied, or restored on another machine, while the original node keeps running. The lock of the
//! copy is then free, and a sweep finds no process, but neither fact proves anything.
//!
//! | Compared | Reason |
//! | --- | --- |
//! | The boot id | Locks and processes exist only within one running kernel. |
//! | The device and inode of the lock file | A copy of the file is another lock, which the original node never held. |
//! | The PID namespace | A sweep sees only its own namespace. A namespace's number is reused only after it is gone. |
//! | The user | A sweep finds only the processes that its user may inspect. |
//!
//! A restarted container has a new PID namespace. The node inside cannot tell whether the old namespace is gone, so it
//! has no proof, and the old session ends only with its lease. The node then reports its [`Surroundings`], from which
//! the rules decide about the children that outlive a lease.
//!
//! **A new boot of the same machine** proves that all processes are gone, without a lock or a sweep. The machine counts
//! as the same if both processes ran outside any container, `/etc/machine-id` exists and is equal, and the lock file
//! has the same inode. This assumes that no two machines share a machine id, so a cloned disk must get a new one.
#![expect(clippy::disallowed_methods, reason = "at the start of a node, before any lease")]

use std::os::unix::fs::MetadataExt;
use std::str::FromStr;
use std::{fs, io};

use pando_node_guard::GuardLock;
use pando_protocol::session::Surroundings;

/// The inode number of the initial PID namespace, which is the same on every kernel.
pub(crate) const FIRST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// The placeholder that the session file has in place of the machine id, if the machine has none.
const NO_MACHINE: &str = "-";

/// The boot, lock file, PID namespace, user and machine of a node process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProcessScope {
    boot: String,
    device: u64,
    inode: u64,
    pid_namespace: u64,
    user: u32,
    machine: Option<String>,
}

impl ProcessScope {
    /// Determines the boot, PID namespace, user and machine of this process, and identifies the lock file that it
    /// holds.
    pub fn here(lock: &GuardLock) -> io::Result<Self> {
        let lock = lock.metadata()?;
        let machine = fs::read_to_string("/etc/machine-id")
            .ok()
            .map(|id| id.trim().to_owned());
        Ok(Self {
            boot: fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned(),
            device: lock.dev(),
            inode: lock.ino(),
            pid_namespace: fs::metadata("/proc/self/ns/pid")?.ino(),
            user: rustix::process::geteuid().as_raw(),
            machine: machine.filter(|id| is_machine_id(id)),
        })
    }

    /// Whether a node in this environment can be sure that an earlier node process in the environment `former` has left
    /// no children. This assumes that the node holds the guard's lock and has found no leftover processes.
    pub fn proves_over(&self, former: &Self) -> bool {
        let Self {
            boot,
            device,
            inode,
            pid_namespace,
            user,
            machine,
        } = self;
        if *boot == former.boot {
            return (device, inode, pid_namespace, user)
                == (&former.device, &former.inode, &former.pid_namespace, &former.user);
        }
        let outside_containers = [*pid_namespace, former.pid_namespace] == [FIRST_PID_NAMESPACE; 2];
        // The lock file is identified by its inode alone here, because device numbers may change from boot to boot.
        outside_containers && machine.is_some() && *machine == former.machine && *inode == former.inode
    }

    /// What has changed since `former`. The device does not count, because a container may get a new one at each start.
    pub fn compared_to(&self, former: &Self) -> Surroundings {
        if self.inode != former.inode {
            Surroundings::OtherLock
        } else if self.machine != former.machine {
            Surroundings::OtherMachine
        } else if self.user != former.user {
            Surroundings::OtherUser
        } else {
            Surroundings::SameFolder
        }
    }

    /// Encodes all fields as one text without spaces, which [`Self::from_str`] parses.
    pub fn encode(&self) -> String {
        let Self {
            boot,
            device,
            inode,
            pid_namespace,
            user,
            machine,
        } = self;
        let machine = machine.as_deref().unwrap_or(NO_MACHINE);
        format!("{boot},{device},{inode},{pid_namespace},{user},{machine}")
    }
}

impl FromStr for ProcessScope {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let parts: Vec<&str> = text.split(',').collect();
        let [boot, device, inode, pid_namespace, user, machine] = parts[..] else {
            return Err(());
        };
        let number = |text: &str| text.parse::<u64>().map_err(|_| ());
        if boot.is_empty() || !(machine == NO_MACHINE || is_machine_id(machine)) {
            return Err(());
        }
        Ok(Self {
            boot: boot.to_owned(),
            device: number(device)?,
            inode: number(inode)?,
            pid_namespace: number(pid_namespace)?,
            user: user.parse().map_err(|_| ())?,
            machine: (machine != NO_MACHINE).then(|| machine.to_owned()),
        })
    }
}

/// Whether the text is a valid machine id. Until its first boot, a disk image may have an empty file or the text
/// `uninitialized`.
fn is_machine_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn example_scope() -> ProcessScope {
        ProcessScope {
            boot: "b".into(),
            device: 8,
            inode: 77,
            pid_namespace: FIRST_PID_NAMESPACE,
            user: 1000,
            machine: Some("0123456789abcdef0123456789abcdef".into()),
        }
    }

    #[test]
    fn within_one_boot_only_an_identical_scope_proves_that_processes_are_gone() {
        let here = example_scope();
        assert!(here.proves_over(&here));
        for other in [
            ProcessScope {
                device: 9,
                ..example_scope()
            },
            ProcessScope {
                inode: 78,
                ..example_scope()
            },
            ProcessScope {
                pid_namespace: 1,
                ..example_scope()
            },
            ProcessScope {
                user: 0,
                ..example_scope()
            },
        ] {
            assert!(!here.proves_over(&other), "{other:?}");
        }
    }

    #[test]
    fn a_reboot_proves_that_old_processes_are_gone_only_on_the_same_machine_and_data_folder() {
        let here = ProcessScope {
            boot: "next".into(),
            device: 9,
            user: 0,
            ..example_scope()
        };
        assert!(here.proves_over(&example_scope()));
        let same_but = |change: fn(&mut ProcessScope)| {
            let mut here = here.clone();
            let mut former = example_scope();
            change(&mut here);
            change(&mut former);
            here.proves_over(&former)
        };
        assert!(
            !same_but(|scope| scope.machine = None),
            "two machines without an id are not the same"
        );
        assert!(
            !same_but(|scope| scope.pid_namespace = 1),
            "a container has the machine id of its image"
        );
        assert!(
            !here.proves_over(&ProcessScope {
                inode: 78,
                ..example_scope()
            }),
            "a copy of the folder"
        );
        assert!(!here.proves_over(&ProcessScope {
            machine: Some("f".repeat(32)),
            ..example_scope()
        }));
    }

    #[test]
    fn an_encoded_scope_parses_again_and_invalid_text_is_refused() {
        for scope in [
            example_scope(),
            ProcessScope {
                machine: None,
                ..example_scope()
            },
        ] {
            assert_eq!(scope.encode().parse(), Ok(scope));
        }
        for text in [
            "",
            "b,8,77,1,0",
            "b,8,77,1,0,uninitialized",
            ",8,77,1,0,-",
            "b,8,x,1,0,-",
        ] {
            assert_eq!(text.parse::<ProcessScope>(), Err(()), "{text}");
        }
    }
}
