//! Prepares single commands on clusters of a chosen size.
//! The tests count their work, and the benchmark measures their time.

use std::time::Duration;

use pando_protocol::mail::{Leftover, Letters};
use pando_protocol::message::Change;
use pando_protocol::spec::{
    AutoShutdown, ChildSpec, MailboxSpec, ProcessSpec, Restart, Strategy, SupervisorSpec, TreeSpec,
};
use pando_supervision::Command;

use super::load::{Load, pool};
use super::specs::{nested, path, permanent, process, tree};

/// The name of a case, and a function that builds its state and its command for a size from 100 to 9,900.
pub type Case = (&'static str, fn(u32) -> (Load, Command));

/// Commands whose work must not depend on the size.
pub const CONSTANT: [Case; 17] = [
    ("a job ends and its siblings wait", |size| job_ends(size, |_| {})),
    ("a job ends and its siblings wait to spread", |size| {
        job_ends(size, |job| job.place.spread = Some("zone".into()))
    }),
    ("a job ends and its colocated siblings wait", |size| {
        let mut load = Load::new(&[16, 16]);
        load.apply(tree(
            "t",
            colocated,
            vec![pool("p", 16, |child, _| child.restart = Restart::Transient)],
        ));
        load.change(Change::Scale {
            pool: path("/t/p"),
            count: size,
        });
        with(load, |load| load.exit("/t/p/0"))
    }),
    ("a slot is freed and children wait for different labels", |size| {
        let child = |n| {
            process(&format!("c{n}"), |_, spec| {
                spec.place.require = ["zone=a".into(), format!("host=h{n}")]
                    .map(|label: String| label.parse().expect("a label"))
                    .into();
            })
        };
        slot_is_freed([tree("t", |_| {}, (0..size).map(child).collect())])
    }),
    (
        "a slot is freed and children wait for different numbers of slots",
        |size| {
            let child = |n: u32| process(&format!("c{n}"), |_, spec| spec.slots = 2 + n);
            slot_is_freed([tree("t", |_| {}, (0..size).map(child).collect())])
        },
    ),
    ("a slot is freed and many groups wait", |size| {
        slot_is_freed(pairs(size, group))
    }),
    ("a slot is freed and many colocated trees wait", |size| {
        slot_is_freed(pairs(size, colocated))
    }),
    ("a slot is freed and a large group waits", |size| {
        slot_is_freed([wide(size, group)])
    }),
    ("a slot is freed and a large colocated tree waits", |size| {
        slot_is_freed([wide(size, colocated)])
    }),
    ("a child ends and others wait for the brake", |size| {
        let mut load = running(wide(size, |_| {}), size);
        load.step(load.join("n2", size));
        load.step(load.loss("n1"));
        with(load, |load| load.exit("/t/c0"))
    }),
    ("a child ends and others wait to leave a drained node", |size| {
        let mut load = running(wide(size, |_| {}), size);
        load.change(Change::Drain("n1".parse().expect("a name")));
        with(load, |load| load.exit("/t/c0"))
    }),
    ("a child ends and a group waits to leave a drained node", |size| {
        drain_waits(size, group)
    }),
    (
        "a child ends and a colocated tree waits to leave a drained node",
        |size| drain_waits(size, colocated),
    ),
    ("a child ends and others wait to be on one node", |size| {
        let mut load = Load::new(&[size - 10, size - 10]);
        for spec in [
            tree("other", |_| {}, children(1)),
            wide(size, |_| {}),
            wide(size, colocated),
        ] {
            load.apply(spec);
        }
        with(load, |load| load.exit("/other/c0"))
    }),
    ("a worker of a deleted pool ends", |size| {
        let mut load = running(workers(size), size);
        load.change(Change::Delete("t".parse().expect("a name")));
        with(load, |load| load.exit("/t/p/7"))
    }),
    ("one of many significant children ends", |size| {
        let mut load = running(significant(size), size);
        load.step(load.exit("/t/c0"));
        with(load, |load| load.exit("/t/c1"))
    }),
    ("one dead letter is purged", |size| {
        let letters = Letters {
            ids: vec!["#7".into()],
            ..Letters::default()
        };
        asked(
            dead_letters(size),
            Change::PurgeDead {
                from: path("/t/p"),
                letters,
            },
        )
    }),
];

/// Commands whose work may grow in proportion to the size.
pub const LINEAR: [Case; 12] = [
    ("apply a pool that fits", |size| {
        asked(Load::new(&[size]), Change::Apply(workers(size)))
    }),
    ("apply a pool that waits", |size| {
        asked(Load::new(&[1]), Change::Apply(workers(size)))
    }),
    ("apply a group that fits", |size| {
        asked(Load::new(&[size]), Change::Apply(wide(size, group)))
    }),
    ("apply a colocated group that waits", |size| {
        asked(
            Load::new(&[1]),
            Change::Apply(wide(size, |root| {
                (root.strategy, root.colocate) = (Strategy::OneForAll, true);
            })),
        )
    }),
    ("apply many groups that wait in a colocated tree", |size| {
        let groups = (0..size / 3).map(|n| nested(&format!("g{n}"), |_, below| group(below), children(2)));
        asked(Load::new(&[5]), Change::Apply(tree("t", colocated, groups.collect())))
    }),
    ("scale a waiting pool down", |size| {
        asked(
            running(workers(size), 1),
            Change::Scale {
                pool: path("/t/p"),
                count: 1,
            },
        )
    }),
    ("restart a pool", |size| {
        asked(running(workers(size), size), Change::Restart(path("/t")))
    }),
    ("delete a waiting pool", |size| {
        asked(running(workers(size), 1), Change::Delete("t".parse().expect("a name")))
    }),
    ("lose the node of a pool", |size| {
        with(running(workers(size), size), |load| load.loss("n1"))
    }),
    ("a node joins for a waiting pool", |size| {
        with(running(workers(size), 1), |load| load.join("n2", size))
    }),
    ("drain the node of a pool", |size| {
        let mut load = running(workers(size), size);
        load.step(load.join("n2", size));
        asked(load, Change::Drain("n1".parse().expect("a name")))
    }),
    ("drain a group of which only the last members can move", |size| {
        let mut load = running(wide(size, |root| root.strategy = Strategy::RestForOne), size);
        (0..size).for_each(|n| load.step(load.ready(&format!("/t/c{n}"))));
        load.step(load.join("n2", 5));
        asked(load, Change::Drain("n1".parse().expect("a name")))
    }),
];

/// The tree `/t` with the children `c0`, `c1` and so on.
pub fn wide(size: u32, edit: impl FnOnce(&mut SupervisorSpec)) -> TreeSpec {
    tree("t", edit, children(size))
}

/// The same tree, which ends once all its children have ended.
pub fn significant(size: u32) -> TreeSpec {
    wide(size, |root| {
        root.auto_shutdown = AutoShutdown::AllSignificant;
        root.children
            .iter_mut()
            .for_each(|child| (child.restart, child.significant) = (Restart::Transient, true));
    })
}

/// The tree `/t` with the pool `/t/p`, which has a mailbox.
pub fn workers(size: u32) -> TreeSpec {
    workers_with(size, MailboxSpec::default())
}

/// The same with this mailbox.
pub fn workers_with(size: u32, mailbox: MailboxSpec) -> TreeSpec {
    tree(
        "t",
        |_| {},
        vec![pool("p", size, |_, spec| spec.mailbox = Some(mailbox))],
    )
}

/// A cluster with one tree and one node.
pub fn running(spec: TreeSpec, slots: u32) -> Load {
    let mut load = Load::new(&[slots]);
    load.apply(spec);
    load
}

/// A cluster whose mailbox `/t/p` holds so many dead letters.
pub fn dead_letters(count: u32) -> Load {
    let mut load = running(workers(1), 0);
    load.send("/t/p", count as usize);
    load.change(Change::DeleteLeaving(
        "t".parse().expect("a name"),
        Leftover::DeadLetter,
    ));
    load.advance(Duration::from_secs(1));
    load.apply(workers(1));
    load
}

fn job_ends(size: u32, edit: fn(&mut ProcessSpec)) -> (Load, Command) {
    let mut load = Load::new(&[16, 16, 16]);
    load.apply(tree(
        "t",
        |_| {},
        vec![pool("p", size, |child, spec| {
            child.restart = Restart::Transient;
            edit(spec);
        })],
    ));
    with(load, |load| load.exit("/t/p/0"))
}

fn slot_is_freed(waiting: impl IntoIterator<Item = TreeSpec>) -> (Load, Command) {
    let mut load = running(
        tree(
            "job",
            |_| {},
            vec![process("a", |child, _| child.restart = Restart::Transient)],
        ),
        1,
    );
    waiting.into_iter().for_each(|spec| load.apply(spec));
    with(load, |load| load.exit("/job/a"))
}

fn drain_waits(size: u32, edit: fn(&mut SupervisorSpec)) -> (Load, Command) {
    let mut load = running(wide(size, edit), size);
    (0..size).for_each(|n| load.step(load.ready(&format!("/t/c{n}"))));
    load.step(load.join("n2", 5));
    load.apply(tree("other", |_| {}, children(1)));
    load.change(Change::Drain("n1".parse().expect("a name")));
    with(load, |load| load.exit("/other/c0"))
}

fn pairs(size: u32, edit: fn(&mut SupervisorSpec)) -> impl Iterator<Item = TreeSpec> {
    (0..size / 2).map(move |n| tree(&format!("t{n}"), edit, children(2)))
}

fn children(count: u32) -> Vec<ChildSpec> {
    (0..count).map(|n| permanent(&format!("c{n}"))).collect()
}

fn group(supervisor: &mut SupervisorSpec) {
    supervisor.strategy = Strategy::OneForAll;
}

fn colocated(supervisor: &mut SupervisorSpec) {
    supervisor.colocate = true;
}

fn asked(load: Load, change: Change) -> (Load, Command) {
    with(load, |load| load.write(change))
}

fn with(load: Load, command: impl FnOnce(&Load) -> Command) -> (Load, Command) {
    let command = command(&load);
    (load, command)
}
