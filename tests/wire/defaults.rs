//! Defines the golden bytes of the types for read-only folders, judged deploys, known ids and the order of redrives.

use pando_node_guard::BootTime;
use pando_node_guard::container::ContainerPlan;
use pando_node_guard::messages::{Confinement, FolderAccess, StartOrder};
use pando_protocol::golden::Golden;
use pando_protocol::ids::Incarnation;
use pando_protocol::left_data::LeftKind;
use pando_protocol::live::LiveRun;
use pando_protocol::mail::{DeadLetterRow, Readiness};
use pando_protocol::message::{Change, MailChanged};
use pando_protocol::spec::{CheckOptions, Enforcement, NodeConfinement, ProcessSpec, ReadyOptions};
use pando_supervision::cluster::{Head, Process, Recall};
use pando_supervision::mail::FailureRecord;
use pando_supervision::parts::Part;

use super::added::line;

pub fn compare(golden: &mut Golden) {
    let access = FolderAccess {
        is_read_only: true,
        scratch: vec!["tmp".into()],
    };
    golden.bytes(
        "FolderFields",
        &[
            line(1200, |of: ProcessSpec| of.is_read_only, true),
            line(1201, |of: ProcessSpec| of.scratch, ["tmp".to_owned()].into()),
            line(1202, |of: Enforcement| of.has_old_guard, true),
            line(1203, |of: Confinement| of.access, access.clone()),
            line(1204, |guard_limits_folders| guard_limits_folders, true),
            line(1205, |of: LiveRun| of.kept_files, vec!["notes.db".into()]),
            line(1206, |of: ContainerPlan| of.access, access),
        ],
    );
    let end = BootTime::after_boot(std::time::Duration::from_secs(61));
    golden.bytes("StartFields", &[line(1480, |of: StartOrder| of.not_before, Some(end))]);
    golden.values(
        "PreviewedLeftKinds",
        &[
            LeftKind::Written(vec!["notes.db".into()]),
            LeftKind::EmptyHome(pando_protocol::spec::HomePlace::Beside),
            LeftKind::FilledHome(pando_protocol::spec::HomePlace::Inside),
            LeftKind::Unchecked("why".into()),
            LeftKind::UnplannedVolume("why".into()),
        ],
    );
    golden.bytes(
        "VerdictFields",
        &[
            line(1220, |of: ReadyOptions| of.needs_2xx, true),
            line(1221, |of: CheckOptions| of.alive_needs_2xx, true),
            line(1222, |of: ProcessSpec| of.awaits_ports, true),
            line(1223, |of: Process| of.new_from, Some(Incarnation(300))),
        ],
    );
    let recall = Recall {
        run: Incarnation(300),
        node: "n1".parse().unwrap(),
        waiter: "/shop/web".parse().unwrap(),
    };
    golden.bytes(
        "SlotFields",
        &[
            line(1360, |of: Readiness| of.concurrency, Some(32)),
            line(1361, |of: Process| of.recall, Some(recall.into())),
            line(
                1362,
                |of: Head| of.next_recall,
                Some(std::time::Duration::from_secs(61)),
            ),
            line(1363, |of: pando_supervision::mail::Mailbox| of.lacks_room, true),
        ],
    );
    golden.bytes(
        "PortFields",
        &[
            line(1320, |of: pando_protocol::package::Image| of.closes_ports, true),
            line(1321, |of: Enforcement| of.ports_problem, Some("why".into())),
            line(1322, |of: ContainerPlan| of.closes_ports, true),
        ],
    );
    golden.bytes(
        "StrictFields",
        &[
            line(1260, |of: ProcessSpec| of.is_strict, true),
            line(1261, |of: NodeConfinement| of.refuses_unconfined, true),
            line(1262, |of: ProcessSpec| of.awaits_confinement, true),
        ],
    );
    let payload = |of| {
        if let Part::EndedId(.., hash, _) = of {
            hash
        } else {
            None
        }
    };
    let out_of_order = |of| matches!(of, Change::Redrive { out_of_order: true, .. });
    golden.bytes(
        "OrderFields",
        &[
            line(1240, payload, Some(300)),
            line(1241, |of: FailureRecord| of.is_overtaken, true),
            line(1242, out_of_order, true),
            line(1243, |of: DeadLetterRow| of.out_of_order, true),
        ],
    );
    golden.values(
        "PartlyRedriven",
        &[MailChanged::PartlyRedriven {
            redriven: 300,
            refused: 2,
        }],
    );
}
