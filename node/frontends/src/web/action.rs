//! Carries out the actions behind the buttons of the dashboard.
//! A button leads to a page that says what will happen, and only the form on that page changes anything.

mod confirmation;
pub mod letters;

use std::sync::Arc;
use std::time::Duration;

use maud::{Html, html};
use pando_node_api::{Api, Caller, Inspection};
use pando_protocol::ids::{ClientId, NodeName, Path};
use pando_protocol::job::JobAction;
use pando_protocol::mail::{Leftover, Letters, Requester, Treatment};
use pando_protocol::message::{Call, Change, Changed, Freshness, MailChanged, Write};
use pando_protocol::rejection::Rejection;

pub use self::confirmation::page;
use super::address::PageAddress;
use super::pages::PageVisit;
use super::widgets::counted;

/// What a user can do on the page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PageAction {
    Start(Path),
    Stop(Path),
    Restart(Path),
    Scale(Path),
    Revert(Path),
    Drain(NodeName),
    Undrain(NodeName),
    Pause(Path),
    Resume(Path),
    Redrive(Path),
    PurgeDead(Path),
    PurgeWaiting(Path),
    /// Retries or removes the waiting message with this number.
    Message(Path, u64, Treatment),
    /// Cancels the message with this number.
    CancelMessage(Path, u64),
    /// Cancels the flow with this first id.
    CancelFlow(Path, String),
    DeleteState(Path, String),
    Job(Path, JobAction),
}

/// What became of a form.
pub enum Submitted {
    /// The action is done, and this page shows the result.
    Done(PageAddress),
    /// The user has to look at the form again, for this reason.
    Again(String),
}

impl PageAction {
    fn parse(address: &PageAddress) -> Result<Self, Rejection> {
        Ok(match address.text("do") {
            "start" => Self::Start(address.path()?),
            "stop" => Self::Stop(address.path()?),
            "restart" => Self::Restart(address.path()?),
            "scale" => Self::Scale(address.path()?),
            "revert" => Self::Revert(Path::root(&address.path()?.tree())),
            "drain" => Self::Drain(address.required("node")?),
            "undrain" => Self::Undrain(address.required("node")?),
            "pause" => Self::Pause(address.path()?),
            "resume" => Self::Resume(address.path()?),
            "redrive" => Self::Redrive(address.path()?),
            "purge" => Self::PurgeDead(address.path()?),
            "purge-waiting" => Self::PurgeWaiting(address.path()?),
            "retry-message" => Self::Message(address.path()?, address.required("number")?, Treatment::Retry),
            "remove-message" => Self::Message(address.path()?, address.required("number")?, Treatment::Purge),
            "cancel-message" => Self::CancelMessage(address.path()?, address.required("number")?),
            "cancel-flow" => Self::CancelFlow(address.path()?, address.exact("id").into()),
            "delete-state" => Self::DeleteState(address.path()?, address.key()?.into()),
            "run-job" => Self::Job(address.path()?, JobAction::Run),
            "pause-job" => Self::Job(address.path()?, JobAction::Pause),
            "resume-job" => Self::Job(address.path()?, JobAction::Resume),
            other => return Err(Rejection::BadRequest(format!("there is no action {other:?}"))),
        })
    }

    /// Its name in addresses, and its label.
    fn names(&self) -> (&'static str, &'static str) {
        match self {
            Self::Start(_) => ("start", "Start"),
            Self::Stop(_) => ("stop", "Stop"),
            Self::Restart(_) => ("restart", "Restart"),
            Self::Scale(_) => ("scale", "Scale"),
            Self::Revert(_) => ("revert", "Revert"),
            Self::Drain(_) => ("drain", "Drain"),
            Self::Undrain(_) => ("undrain", "Undrain"),
            Self::Pause(_) => ("pause", "Pause delivery"),
            Self::Resume(_) => ("resume", "Resume delivery"),
            Self::Redrive(_) => ("redrive", "Redrive"),
            Self::PurgeDead(_) => ("purge", "Purge"),
            Self::PurgeWaiting(_) => ("purge-waiting", "Purge waiting"),
            Self::Message(_, _, Treatment::Retry) => ("retry-message", "Retry now"),
            Self::Message(_, _, Treatment::Purge) => ("remove-message", "Remove"),
            Self::CancelMessage(..) => ("cancel-message", "Abort"),
            Self::CancelFlow(..) => ("cancel-flow", "Cancel flow"),
            Self::DeleteState(..) => ("delete-state", "Delete state"),
            Self::Job(_, JobAction::Run) => ("run-job", "Run now"),
            Self::Job(_, JobAction::Pause) => ("pause-job", "Pause schedule"),
            Self::Job(..) => ("resume-job", "Resume schedule"),
        }
    }

    /// The page of the member, node, mailbox, flow or key.
    fn subject(&self) -> PageAddress {
        match self {
            Self::Start(path)
            | Self::Stop(path)
            | Self::Restart(path)
            | Self::Scale(path)
            | Self::Revert(path)
            | Self::Job(path, _) => PageAddress::at("tree", path),
            Self::Drain(node) | Self::Undrain(node) => PageAddress::of_node(node),
            Self::Pause(path)
            | Self::Resume(path)
            | Self::Redrive(path)
            | Self::PurgeDead(path)
            | Self::Message(path, ..)
            | Self::CancelMessage(path, _)
            | Self::PurgeWaiting(path) => PageAddress::at("mailbox", path),
            Self::CancelFlow(path, id) => PageAddress::at("flow", path).with("id", id),
            Self::DeleteState(path, key) => PageAddress::at("key", path).with("key", key),
        }
    }

    /// `target` is the size of a pool or the number of a spec. Only actions on dead letters use `letters`, and only
    /// a redrive uses `out_of_order`.
    fn change(&self, target: u32, letters: Letters, out_of_order: bool) -> Change {
        match self.clone() {
            Self::Start(path) => Change::Start(path),
            Self::Stop(path) => Change::Stop(path),
            Self::Restart(path) => Change::Restart(path),
            Self::Scale(pool) => Change::Scale { pool, count: target },
            Self::Revert(root) => Change::Revert {
                tree: root.tree(),
                to: Some(target.into()),
                leftover: Leftover::Refuse,
            },
            Self::Drain(node) => Change::Drain(node),
            Self::Undrain(node) => Change::Undrain(node),
            Self::Pause(path) => Change::Pause(path),
            Self::Resume(path) => Change::Resume(path),
            Self::Redrive(from) => Change::Redrive {
                from,
                letters,
                rate: None,
                out_of_order,
            },
            Self::PurgeDead(from) => Change::PurgeDead { from, letters },
            Self::PurgeWaiting(path) => Change::PurgeWaiting(path),
            Self::Message(of, number, treatment) => Change::TreatWaiting {
                of,
                numbers: vec![number],
                treatment,
            },
            Self::CancelMessage(of, number) => Change::CancelMessage {
                of,
                id: format!("#{number}"),
                by: Requester::Operator,
            },
            Self::CancelFlow(of, id) => Change::CancelMessage {
                of,
                id,
                by: Requester::Operator,
            },
            Self::DeleteState(from, key) => Change::DeleteStates {
                from,
                keys: Some(vec![key]),
            },
            Self::Job(path, action) => Change::Job(path, action),
        }
    }

    fn check_permission(&self, caller: &Caller) -> Result<(), Rejection> {
        let change = self.change(1, Letters::default(), false);
        caller.may(&Call::Write(Write {
            client: ClientId(0),
            sequence: 1,
            lowest_unanswered: 1,
            change,
            by: None,
        }))
    }

    pub fn is_allowed(&self, caller: &Caller) -> bool {
        self.check_permission(caller).is_ok()
    }

    /// The button, if the user may do this. An action on dead letters takes over the filter of the current page.
    pub fn button(&self, visit: &PageVisit) -> Html {
        let (name, label) = self.names();
        let subject = self.subject();
        let path = subject.text("path");
        let node = subject.text("node");
        let mut address = PageAddress::of("action")
            .with("do", name)
            .with("path", path)
            .with("node", node)
            .with("id", subject.exact("id"))
            .with("key", subject.exact("key"));
        if matches!(self, Self::Redrive(_) | Self::PurgeDead(_)) {
            address = letters::FILTERS
                .into_iter()
                .fold(address, |address, name| address.with(name, visit.address.exact(name)));
        }
        if matches!(self, Self::Revert(_)) {
            address = address.with("spec", visit.address.text("spec"));
        }
        let mut spoken = format!("{label} {path}{node}");
        if let Self::Message(_, number, _) | Self::CancelMessage(_, number) = self {
            address = address.with("number", number);
            spoken = format!("{label} message {number} of {path}");
        }
        html! {
            @if self.is_allowed(&visit.caller) {
                a.button.action data-key=(name) href=(address) aria-label=(spoken) { (label) }
            }
        }
    }
}

/// Does what a submitted form says, unless that affects more than the user was told.
pub async fn submit(api: &Arc<Api>, inspection: &Inspection<'_>, visit: &PageVisit) -> Result<Submitted, Rejection> {
    let PageVisit {
        address: form, caller, ..
    } = visit;
    let action = PageAction::parse(form)?;
    action.check_permission(caller)?;
    if !inspection.view.confirmed {
        return Ok(Submitted::Again(
            "Nothing was changed, because no leader answers.".into(),
        ));
    }
    let shown = form.required::<u64>("affected")?;
    let until = Duration::from_nanos(form.required("until")?);
    let asked = action.clone();
    let seen = visit.clone();
    let effect = inspection
        .report(move || confirmation::effect(&asked, &seen, until))
        .await??;
    if effect.affected > shown {
        return Ok(Submitted::Again(
            "Nothing was changed, because this now affects more than you were shown.".into(),
        ));
    }
    if let PageAction::Scale(pool) = &action
        && confirmation::pool_size(pool, &visit.survey)? != form.required::<usize>("size")?
    {
        return Ok(Submitted::Again(
            "Nothing was changed, because the pool has another size now.".into(),
        ));
    }
    if let PageAction::Revert(root) = &action
        && let Some(why) = api
            .data_left_by_revert(caller, root.tree(), form.required("spec")?)
            .await?
    {
        return Ok(Submitted::Again(format!("The revert was refused: {why}.")));
    }
    let changes: Vec<Change> = match action {
        PageAction::Redrive(_) | PageAction::PurgeDead(_) => letters::batches(&effect.letters)
            .map(|batch| action.change(0, batch, letters::may_be_out_of_order(form)))
            .collect(),
        PageAction::Scale(_) => vec![action.change(form.required("workers")?, Letters::default(), false)],
        PageAction::Revert(_) => vec![action.change(form.required("spec")?, Letters::default(), false)],
        _ => vec![action.change(0, Letters::default(), false)],
    };
    let (mut moved, mut refused) = (0, 0);
    for change in changes {
        match api.change(caller, change).await {
            Ok(Changed {
                mail: Some(MailChanged::Moved(count)),
                ..
            }) => moved += count,
            Ok(Changed {
                mail:
                    Some(MailChanged::PartlyRedriven {
                        redriven,
                        refused: stayed,
                    }),
                ..
            }) => {
                moved += redriven;
                refused += stayed;
            }
            Ok(Changed {
                mail: Some(MailChanged::Cancelled(outcome)),
                ..
            }) if !outcome.is_cancelled() => {
                return Err(Rejection::WrongState {
                    path: form.path()?,
                    why: "has cancelled nothing, because the message or flow has ended meanwhile".into(),
                });
            }
            Ok(_) => {}
            Err(refusal) if moved == 0 => return Err(refusal),
            Err(refusal) => {
                let why = format!(
                    "had {} moved, and the rest failed: {refusal}",
                    counted(moved, "dead letter", "dead letters")
                );
                return Err(Rejection::WrongState {
                    path: form.path()?,
                    why,
                });
            }
        }
    }
    if matches!(action, PageAction::Message(..)) && moved == 0 {
        return Ok(Submitted::Again(
            "Nothing was changed, because a worker has the message now, or it has no delay that can be skipped.".into(),
        ));
    }
    // The next page should show the change. If this node is too far behind for that, the page catches up by itself.
    _ = api.inspect(caller, Freshness::Linearizable).await;
    let name = action.names().0;
    let done = match refused {
        0 => format!("{name}.{moved}"),
        _ => format!("{name}.{moved}.{refused}"),
    };
    Ok(Submitted::Done(action.subject().with("done", done)))
}

/// Tells the user that the last action was done.
pub fn receipt(address: &PageAddress) -> Html {
    let (name, counts) = address.text("done").split_once('.').unwrap_or_default();
    let (moved, refused) = counts.split_once('.').unwrap_or((counts, ""));
    let [moved, refused] = [moved, refused].map(|count| count.parse::<u64>().unwrap_or_default());
    let text = match name {
        "start" | "stop" | "restart" | "revert" | "drain" => format!("The cluster has accepted the {name}."),
        "scale" => "The pool has its new size.".into(),
        "undrain" => "The node accepts children again.".into(),
        "pause" => "Delivery is paused.".into(),
        "resume" => "Delivery has resumed.".into(),
        "retry-message" => "The message goes to the next free worker.".into(),
        "remove-message" => "The message is removed.".into(),
        "cancel-message" => "The message is cancelled.".into(),
        "cancel-flow" => "The flow is cancelled.".into(),
        "delete-state" => "The state is deleted.".into(),
        "run-job" => "The job starts a run.".into(),
        "pause-job" => "The schedule is paused.".into(),
        "resume-job" => "The schedule has resumed.".into(),
        "redrive" => format!("{} redriven.", counted(moved, "dead letter was", "dead letters were")),
        "purge" => format!("{} purged.", counted(moved, "dead letter was", "dead letters were")),
        "purge-waiting" => format!(
            "{} purged.",
            counted(moved, "waiting message was", "waiting messages were")
        ),
        _ => return html! {},
    };
    html! {
        @if refused > 0 {
            p #receipt .banner.bad role="alert" { (text) " " (letters::staying(refused)) }
        } @else {
            p #receipt .banner.good role="status" { (text) }
        }
    }
}
