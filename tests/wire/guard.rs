//! Tests that the messages between a node and its guard keep the encodings in `tests/fixtures/guard`.
//!
//! After an upgrade in place, the guard and the reapers of the old release keep running. Each sample names all its
//! fields, and each variant needs a sample. So if this test asks for a change, first read "Stay compatible" in
//! `CONTRIBUTING.md`: an old guard does not know the new field or variant.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use pando_node_guard::BootTime;
use pando_node_guard::cgroups::RunCgroup;
use pando_node_guard::container::{ContainerPlan, ImageSettings};
use pando_node_guard::messages::{
    Configuration, Confinement, EndedHow, FromGuard, FromReaper, Outlives, Renewal, RunEnding, RunId, StartOrder,
    StopLimit, ToGuard, ToReaper, VoterAddress,
};
use pando_protocol::cause::ReachedLimit;
use pando_protocol::codec::{FRAME_LIMIT, encode};
use pando_protocol::golden::Golden;
use pando_protocol::ids::{ClusterId, Incarnation, SessionId};
use pando_protocol::package::Mount;
use pando_protocol::spec::{ResourceLimits, RunAs, Signal};
use serde::Serialize;
use serde::de::DeserializeOwned;

const RUN: RunId = RunId {
    incarnation: Incarnation(70_000),
    probe: 2,
};
const SESSION: SessionId = SessionId(3);
const SHORT: Duration = Duration::from_millis(250);
const LONG: Duration = Duration::from_millis(5_500);
const SENT: BootTime = BootTime::after_boot(Duration::from_millis(60_100));
const KILL_AT: BootTime = BootTime::after_boot(Duration::from_millis(61_950));
const STOP_LIMIT: StopLimit = StopLimit {
    after: LONG,
    signal: Signal::TERM,
    grace: SHORT,
};
const LIMITS: ResourceLimits = ResourceLimits {
    memory: Some(1 << 30),
    millicores: Some(500),
    processes: Some(64),
    open_files: Some(1_024),
};

#[test]
fn the_messages_of_the_guard_match_their_golden_bytes() {
    let mut golden = Golden::open(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/guard"));
    compare(&mut golden, "ToGuard", &to_guard());
    compare(&mut golden, "FromGuard", &from_guard());
    compare(&mut golden, "ToReaper", &to_reaper());
    compare(&mut golden, "FromReaper", &from_reaper());
    // The guard's build starts containers, and reads these as JSON.
    compare_json(&mut golden, "ContainerPlan", &container_plan());
    compare_json(&mut golden, "ReadOnlyContainerPlan", &read_only_container_plan());
    let closed = ContainerPlan {
        closes_ports: true,
        ..container_plan()
    };
    compare_json(&mut golden, "ClosedContainerPlan", &closed);
    compare_json(&mut golden, "ImageSettings", &image_settings());
    golden.finish();
}

/// Also compares the order of the samples, because only that shows a swap of two variants with equal content.
fn compare<T: Serialize + DeserializeOwned + PartialEq + Debug>(golden: &mut Golden, name: &str, samples: &[T]) {
    golden.values(name, samples);
    let written: Vec<_> = samples
        .iter()
        .map(|sample| (format!("{sample:?}"), encode::<FRAME_LIMIT>(sample).unwrap()))
        .collect();
    for (recorded, (sample, bytes)) in golden.bytes(name, &written).iter().zip(&written) {
        assert_eq!(
            recorded, bytes,
            "{sample} has other bytes than its line in {name}.hex; a new sample belongs at the end"
        );
    }
}

fn compare_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(golden: &mut Golden, name: &str, sample: &T) {
    // An old guard skips these added keys.
    const ALL_ACCESS: &str = r#","access":{"is_read_only":false,"scratch":[]}"#;
    const OPEN_PORTS: &str = r#","closes_ports":false"#;
    let text = serde_json::to_string(sample).unwrap();
    let text = text.replace(ALL_ACCESS, "").replace(OPEN_PORTS, "");
    for recorded in golden.bytes(name, &[(text.clone(), text.into_bytes())]) {
        assert_eq!(&serde_json::from_slice::<T>(&recorded).unwrap(), sample);
    }
}

fn to_guard() -> Vec<ToGuard> {
    let voter = VoterAddress {
        name: "n2".parse().unwrap(),
        address: "n2:7400".into(),
        cluster: Some(ClusterId(9)),
    };
    let configuration = Configuration {
        node: "n1".parse().unwrap(),
        identity: "/etc/pando/identity".into(),
        voters: vec![voter],
        obituary_limit: LONG,
    };
    vec![
        ToGuard::Configure(configuration),
        ToGuard::Renew {
            session: SESSION,
            renewal: Renewal {
                sent: SENT,
                beat: SHORT,
                kill_at: KILL_AT,
            },
        },
        start(Outlives::Never, Confinement::default()),
        start(Outlives::Always, Confinement::default()),
        start(Outlives::AndRestarts, Confinement::default()),
        start(Outlives::Until(STOP_LIMIT), confinement()),
        ToGuard::Stop {
            run: RUN,
            signal: Signal::TERM,
            grace: Some(LONG),
        },
        ToGuard::Kill { run: RUN },
        ToGuard::Signal {
            run: RUN,
            signal: Signal::TERM,
        },
        ToGuard::EndSession { session: SESSION },
        ToGuard::Leave,
        ToGuard::Call { number: 300 },
        ToGuard::Extend { run: RUN, time: LONG },
        ToGuard::Limit {
            run: RUN,
            session: SESSION,
            limit: STOP_LIMIT,
        },
    ]
}

fn start(outlives: Outlives, confinement: Confinement) -> ToGuard {
    ToGuard::Start(StartOrder {
        run: RUN,
        session: SESSION,
        command: vec!["web".into(), "serve".into()],
        environment: vec!["A=1".into()],
        folder: "/srv/web".into(),
        make_folder: true,
        outlives,
        confinement: Box::new(confinement),
        not_before: None,
    })
}

fn confinement() -> Confinement {
    Confinement {
        run_as: Some(run_as()),
        umask: Some(0o027),
        env_files: [("TOKEN".into(), "/etc/token".into())].into(),
        variable_files: vec!["/etc/web.env".into()],
        inherited: vec!["PATH".into()],
        is_container: true,
        expands_command: false,
        access: Default::default(),
        limits: LIMITS,
        cgroup: Some(cgroup()),
        work: "/data/work".into(),
        own_folder: "shop/web".into(),
        worker_socket: Some("/data/worker.sock".into()),
        // `deploys.rs` has the samples of these added fields, which an old guard skips.
        hidden: Vec::new(),
        temporary_folder: None,
    }
}

fn run_as() -> RunAs {
    RunAs {
        user: Some("web".into()),
        group: Some("shop".into()),
    }
}

fn cgroup() -> RunCgroup {
    serde_json::from_value("/sys/fs/cgroup/pando/7".into()).unwrap()
}

fn from_guard() -> Vec<FromGuard> {
    let mut messages = vec![
        FromGuard::Configured,
        FromGuard::Renewed {
            session: SESSION,
            kill_at: KILL_AT,
        },
        FromGuard::Started {
            run: RUN,
            pid: 301,
            reaper: 300,
        },
        FromGuard::NotStarted { run: RUN },
        FromGuard::TooLate { run: RUN },
        FromGuard::MainEnded { run: RUN },
        FromGuard::Fenced { session: SESSION },
        FromGuard::Gone { session: SESSION },
        FromGuard::Here { number: 300 },
        FromGuard::Overdue { run: RUN },
    ];
    messages.extend(endings().map(|ending| FromGuard::Ended { run: RUN, ending }));
    messages
}

/// Each flag is set in another sample, so that two swapped flags change the bytes.
fn endings() -> [RunEnding; 4] {
    let plain = || RunEnding {
        how: EndedHow::ReaperLost,
        ran: LONG,
        killed: false,
        left_behind: 4,
        service_stops: false,
        out_of_memory: false,
        limit: None,
    };
    [
        plain(),
        RunEnding {
            how: EndedHow::Code(3),
            killed: true,
            limit: Some(ReachedLimit::Processes(64)),
            ..plain()
        },
        RunEnding {
            how: EndedHow::StartFailed("no such file".into()),
            service_stops: true,
            ..plain()
        },
        RunEnding {
            how: EndedHow::Signal(Signal::KILL),
            out_of_memory: true,
            limit: Some(ReachedLimit::Memory(1 << 30)),
            ..plain()
        },
    ]
}

fn to_reaper() -> Vec<ToReaper> {
    vec![
        ToReaper::Stop {
            signal: Signal::TERM,
            grace: Some(LONG),
        },
        ToReaper::Kill,
        ToReaper::Signal(Signal::TERM),
        ToReaper::Extend(LONG),
    ]
}

fn from_reaper() -> Vec<FromReaper> {
    let mut messages = vec![
        FromReaper::Started { pid: 301 },
        FromReaper::MainEnded,
        FromReaper::TooLate,
    ];
    messages.extend(endings().map(FromReaper::Ended));
    messages
}

fn read_only_container_plan() -> ContainerPlan {
    let mut plan = container_plan();
    plan.access.is_read_only = true;
    plan.access.scratch = vec!["tmp".into()];
    plan
}

fn container_plan() -> ContainerPlan {
    let mount = Mount {
        from: "app.conf".into(),
        to: "/etc/app.conf".into(),
        is_own: true,
        ..Mount::default()
    };
    ContainerPlan {
        run: 7,
        image: "/data/images/web".into(),
        work: "/data/work".into(),
        own_folder: "shop/web".into(),
        cwd: Some("/app".into()),
        run_as: run_as(),
        umask: Some(0o027),
        mounts: vec![mount],
        access: Default::default(),
        worker_socket: Some("/data/worker.sock".into()),
        cgroup: Some(cgroup()),
        limits: LIMITS,
        keeps_entry_point: true,
        uses_signal_of_image: true,
        expands_command: true,
        is_guest: false,
        has_terminal: false,
        closes_ports: false,
    }
}

fn image_settings() -> ImageSettings {
    ImageSettings {
        command: vec!["entry".into(), "serve".into()],
        env: vec!["A=1".into()],
        cwd: "/app".into(),
        user: "web:shop".into(),
        entry_point_words: 1,
        stop_signal: Some(Signal::TERM),
        volumes: vec!["/var/lib/web".into()],
    }
}
