//! Says beforehand what an action will do, and how much it affects.

use std::num::NonZeroU32;
use std::time::Duration;

use maud::{Html, html};
use pando_protocol::ids::{NodeName, Path};
use pando_protocol::job::JobAction;
use pando_protocol::mail::{ErrorCounts, MessageFilter, Purgeable, Treatment};
use pando_protocol::rejection::Rejection;
use pando_protocol::spec::{MAX_MEMBERS, Restart};
use pando_protocol::view::{Kind, State, TreeRow, Verdict};
use pando_supervision::cluster::Member;
use pando_supervision::mail::{self, LetterOrder};
use pando_supervision::report::{reach, words_for_pool};
use pando_supervision::tree::{revert, specs};

use super::{PageAction, letters};
use crate::web::address::PageAddress;
use crate::web::pages::{PageContent, PageVisit, flow};
use crate::web::survey::StateSurvey;
use crate::web::widgets::{counted, excerpt, hidden, number, sentence, size, variant_name};

/// The page names this many of the affected children or messages.
const NAMED: usize = 8;

/// What an action would do now.
#[derive(Default)]
pub struct ActionEffect {
    /// The number of children or messages.
    pub affected: u64,
    /// The dead letters that it moves.
    pub letters: Vec<u64>,
    /// How many of these letters would run after later messages of their keys.
    out_of_order: u64,
    /// When the last of these letters died or the message was sent, in cluster time. For a flow, it is when that began,
    /// since the Unix epoch.
    until: Duration,
    /// The number of the spec that it restores.
    spec: Option<u64>,
    summary: String,
    detail: String,
    names: Vec<String>,
}

/// The page that asks for a confirmation.
pub fn page(visit: &PageVisit) -> Result<PageContent, Rejection> {
    let address = &visit.address;
    let action = PageAction::parse(&visit.address)?;
    action.check_permission(&visit.caller)?;
    let label = action.names().1;
    let subject = action.subject();
    let title = format!("{label}: {}{}", subject.text("path"), subject.text("node"));
    // Two buttons that say "Cancel" would be easy to confuse.
    let way_back = if matches!(action, PageAction::CancelFlow(..)) {
        "Back"
    } else {
        "Cancel"
    };
    let cancel = html! { a.button href=(subject) { (way_back) } };
    if let PageAction::Scale(pool) = &action
        && address.text("workers").is_empty()
    {
        return Ok(PageContent::new(
            "",
            &title,
            size_form(&title, pool, pool_size(pool, &visit.survey)?, cancel, visit),
        ));
    }
    let ActionEffect {
        affected,
        until,
        spec,
        summary,
        detail,
        names,
        letters: selected,
        out_of_order,
    } = effect(&action, visit, Duration::MAX)?;
    let errors = last_errors(&action, &selected, &visit.survey)?;
    let is_harsh = matches!(
        action,
        PageAction::Stop(_)
            | PageAction::PurgeDead(_)
            | PageAction::PurgeWaiting(_)
            | PageAction::CancelMessage(..)
            | PageAction::CancelFlow(..)
            | PageAction::DeleteState(..)
            | PageAction::Message(_, _, Treatment::Purge)
    );
    let unnamed = affected.saturating_sub(names.len() as u64);
    let body = html! {
        form.card.dialog method="post" action="./action" {
            h1 { (title) }
            @if let Some(error_banner) = &visit.error_banner { p.banner.bad role="alert" { (error_banner) } }
            p.summary { (summary) }
            p { (sentence(&detail)) }
            @if !names.is_empty() {
                ul.affected {
                    @for name in &names { li { (name) } } @if unnamed > 0 {
                        li.muted { "and " (number(unnamed)) " more" }
                    }
                }
            }
            (error_list(&errors))
            (order_notice(out_of_order, address))
            (hidden(address, &["do", "path", "node", "id", "key", "workers", letters::OUT_OF_ORDER]))
            (hidden(address, &letters::FILTERS))
            input type="hidden" name="affected" value=(affected);
            input type="hidden" name="until" value=(until.as_nanos());
            @if let PageAction::Scale(pool) = &action {
                input type="hidden" name="size" value=(pool_size(pool, &visit.survey)?);
            }
            @if let Some(spec) = spec {
                input type="hidden" name="spec" value=(spec);
                p { a href=(PageAddress::of("spec").with("path", subject.text("path")).with("spec", spec)) { "Compare the values" } }
            }
            div.buttons { button.primary.harsh[is_harsh] { (label) } (cancel) }
        }
    };
    Ok(PageContent::new("", title, body))
}

/// Says what happens to the letters that a redrive finds out of order, and offers to redrive them too.
fn order_notice(count: u64, address: &PageAddress) -> Html {
    html! {
        @if count > 0 && letters::may_be_out_of_order(address) {
            p.banner.bad {
                (counted(count, "letter runs", "letters run")) " after a later message of the same key, and may undo its effect."
            }
        } @else if count > 0 {
            p.banner.bad {
                (letters::staying(count)) " "
                a href=(address.clone().with(letters::OUT_OF_ORDER, true)) { "Redrive them too, out of order" }
            }
        }
    }
}

/// Counts what a purge takes by its last error. For any other action, the counts are empty.
fn last_errors(action: &PageAction, selected: &[u64], survey: &StateSurvey) -> Result<ErrorCounts, Rejection> {
    let (path, among) = match action {
        PageAction::PurgeWaiting(path) => (path, Purgeable::Waiting(MessageFilter::default())),
        PageAction::PurgeDead(path) if !selected.is_empty() => (path, Purgeable::Dead(letters::numbered(selected))),
        _ => return Ok(ErrorCounts::default()),
    };
    mail::report::last_errors(&survey.cluster, path, &among)
}

fn error_list(counts: &ErrorCounts) -> Html {
    html! {
        @if !counts.errors.is_empty() {
            p { "By last error:" }
            ul.affected {
                @for (error, count) in &counts.errors { li { (number(*count)) " with " (excerpt(error)) } }
                @if counts.others > 0 { li.muted { (number(counts.others)) " with other errors" } }
                @if counts.without_error > 0 { li.muted { (number(counts.without_error)) " without an error" } }
            }
        }
    }
}

fn size_form(title: &str, pool: &Path, size: usize, cancel: Html, visit: &PageVisit) -> Html {
    let (one, many) = words_for_pool(&visit.survey.cluster, pool);
    html! {
        form.card.dialog action="./action" {
            h1 { (title) }
            p { "The pool has " (counted(size, one, many)) "." }
            (hidden(&visit.address, &["do", "path"]))
            label {
                "New number of " (many) input type="number" name="workers" min="1" max=(MAX_MEMBERS) value=(size) required autofocus;
            }
            div.buttons { button.primary { "Continue" } (cancel) }
        }
    }
}

/// Works out the effect. Letters that died after `until` are left alone, because the user has not seen them.
pub fn effect(action: &PageAction, visit: &PageVisit, until: Duration) -> Result<ActionEffect, Rejection> {
    let survey = &*visit.survey;
    let waiting = |path| {
        survey
            .mailbox(path)
            .map(|row| counted(row.waiting, "waiting message", "waiting messages"))
    };
    let plain = |summary, detail: &str| ActionEffect {
        summary,
        detail: detail.into(),
        ..ActionEffect::default()
    };
    Ok(match action {
        PageAction::Start(path) => {
            let explanation = survey.explain(path)?;
            let detail = match explanation.row.verdict {
                Verdict::Quarantined => format!("Be careful: {path} {}.", explanation.now),
                _ => "Children that were stopped separately stay stopped.".into(),
            };
            let mut children = children(path, survey)?;
            if explanation.row.state == State::Running {
                children.retain(|child| survey.cluster.member(child).is_some_and(Member::has_failed_alone));
            }
            on_children("starts", children, detail)
        }
        PageAction::Stop(path) => {
            let detail = format!("Each child gets its grace period. {path} then stays down until somebody starts it.");
            on_children("stops", children(path, survey)?, detail)
        }
        PageAction::Restart(path) => {
            let detail = "Running children stop first, so there is a gap in service. \
                          The restart budget and the backoff are reset.";
            on_children("restarts", children(path, survey)?, detail.into())
        }
        PageAction::Scale(pool) => scale(
            pool_size(pool, survey)?,
            visit.address.required::<NonZeroU32>("workers")?.get() as usize,
            words_for_pool(&survey.cluster, pool),
        ),
        PageAction::Revert(root) => revert(root, visit.address.optional("spec")?, survey)?,
        PageAction::Drain(node) => drain(node, survey)?,
        PageAction::Undrain(node) => plain(
            format!(
                "This lets {node} accept children again, in {}.",
                counted(survey.node(node)?.slots, "slot", "slots")
            ),
            "Children that have moved away do not move back.",
        ),
        PageAction::Pause(path) => plain(
            format!("This holds back {} and all new ones.", waiting(path)?),
            "Workers finish the messages that they have. Producers can keep sending.",
        ),
        PageAction::Resume(path) => plain(
            format!("This delivers {}.", waiting(path)?),
            "New messages are delivered again too.",
        ),
        PageAction::Job(path, action) => {
            survey.explain(path)?;
            let (verb, detail) = match action {
                JobAction::Run => (
                    "starts a run",
                    "A time of its schedule is skipped while that run has not ended.",
                ),
                JobAction::Pause => (
                    "pauses the schedule",
                    "A run that has begun goes on. You can still run the job yourself.",
                ),
                _ => ("resumes the schedule", "The times that have passed are not made up."),
            };
            plain(format!("This {verb} of {path}."), detail)
        }
        PageAction::Redrive(path) => redrive(path, until, visit)?,
        PageAction::PurgeDead(path) => ActionEffect {
            detail: "This cannot be undone.".into(),
            ..on_letters("deletes", path, until, visit)?
        },
        PageAction::Message(path, number, treatment) => on_message(path, *number, *treatment, until, survey)?,
        PageAction::CancelMessage(path, number) => ActionEffect {
            summary: "This cancels 1 message.".into(),
            detail: "This cannot be undone. Its handler is ended if the worker can do that. \
                     The message is not retried, and none of its state or follow-ups take effect."
                .into(),
            ..on_message(path, *number, Treatment::Purge, until, survey)?
        },
        PageAction::CancelFlow(path, id) => cancel_flow(path, id, until, survey)?,
        PageAction::DeleteState(path, key) => delete_state(path, key, survey)?,
        PageAction::PurgeWaiting(path) => ActionEffect {
            affected: survey.mailbox(path)?.waiting,
            ..plain(
                format!("This deletes {}.", waiting(path)?),
                &format!(
                    "This cannot be undone. Dead letters and messages in flight stay. If the queue keeps growing, use \
                     `pando mailbox purge {path}`."
                ),
            )
        },
    })
}

/// The children at and below `path`, except for those that an operator has stopped further down.
fn children(path: &Path, survey: &StateSurvey) -> Result<Vec<Path>, Rejection> {
    survey.explain(path)?;
    let is_held = |at: Path| survey.cluster.member(&at).is_some_and(Member::is_held);
    let is_affected = |row: &&TreeRow| {
        let mut way_up = std::iter::successors(Some(row.path.clone()), Path::parent).take_while(|at| at != path);
        row.kind == Kind::Process && !way_up.any(is_held)
    };
    Ok(survey
        .subtree(path)
        .iter()
        .filter(is_affected)
        .map(|row| row.path.clone())
        .collect())
}

fn on_children(verb: &str, children: Vec<Path>, detail: String) -> ActionEffect {
    ActionEffect {
        affected: children.len() as u64,
        summary: format!("This {verb} {}.", counted(children.len(), "child", "children")),
        detail,
        names: children.iter().take(NAMED).map(Path::to_string).collect(),
        ..ActionEffect::default()
    }
}

fn revert(root: &Path, to: Option<u64>, survey: &StateSurvey) -> Result<ActionEffect, Rejection> {
    let kept = revert::spec_to_restore(&survey.cluster, &root.tree(), to)?;
    let differences = specs::differences(&survey.cluster, &kept.spec)?;
    let mut detail = "Children are replaced at the pace of their update policy.".to_owned();
    if !survey.cluster.is_good(&kept) {
        detail += " This spec is not known to work, so it may fail too.";
    }
    Ok(ActionEffect {
        affected: differences.len() as u64,
        spec: Some(kept.number),
        summary: format!(
            "This restores spec {} and changes {}.",
            kept.number,
            counted(differences.len(), "member", "members")
        ),
        detail,
        names: differences
            .iter()
            .take(NAMED)
            .map(|one| format!("{} is {}", one.path, variant_name(one.what)))
            .collect(),
        ..ActionEffect::default()
    })
}

/// A message that was sent after `until` has the same number only because its mailbox was created anew.
fn on_message(
    path: &Path,
    number: u64,
    treatment: Treatment,
    until: Duration,
    survey: &StateSurvey,
) -> Result<ActionEffect, Rejection> {
    survey.mailbox(path)?;
    let message = survey
        .cluster
        .mailbox(path)
        .and_then(|mailbox| mailbox.messages.get(number));
    let Some(message) = message.filter(|message| message.content.at <= until) else {
        return Err(Rejection::WrongState {
            path: path.clone(),
            why: format!("has no waiting message #{number}: it may be done, removed or a dead letter by now"),
        });
    };
    let (summary, detail) = match treatment {
        Treatment::Retry => (
            "This retries 1 message.",
            "It skips the rest of its delay. Its attempts still count.",
        ),
        Treatment::Purge => (
            "This deletes 1 message.",
            "This cannot be undone. All other messages stay.",
        ),
    };
    Ok(ActionEffect {
        affected: 1,
        until: message.content.at,
        summary: summary.into(),
        detail: detail.into(),
        names: vec![excerpt(&message.content.shown_id(number))],
        ..ActionEffect::default()
    })
}

/// It affects one flow, because a flow that still grows could otherwise never be cancelled. A flow that began after
/// `until` only has the same id.
fn cancel_flow(path: &Path, id: &str, until: Duration, survey: &StateSurvey) -> Result<ActionEffect, Rejection> {
    let (flow, first) = flow::find(path, id, survey)?;
    let began = Duration::from_millis(flow.began);
    if first.stage.has_ended() || began > until {
        return Err(Rejection::WrongState {
            path: path.clone(),
            why: format!("cannot cancel the flow {:?}, because it has ended", excerpt(id)),
        });
    }
    let open: u64 = flow.stages.iter().map(|stage| stage.waiting + stage.running).sum();
    Ok(ActionEffect {
        affected: 1,
        until: began,
        summary: format!(
            "This cancels 1 flow, which now has {}.",
            counted(open, "unfinished message", "unfinished messages")
        ),
        detail:
            "This cannot be undone. Its waiting messages are removed in all stages, and the follow-ups of its running \
                 handlers do not take effect. Its dead letters stay."
                .into(),
        names: vec![excerpt(id)],
        ..ActionEffect::default()
    })
}

fn delete_state(path: &Path, key: &str, survey: &StateSurvey) -> Result<ActionEffect, Rejection> {
    let bytes = mail::report::key(&survey.cluster, path, key)?
        .0
        .pop()
        .and_then(|row| row.bytes);
    let missing = || Rejection::WrongState {
        path: path.clone(),
        why: format!("has no state for the key {key:?}"),
    };
    Ok(ActionEffect {
        affected: 1,
        summary: format!(
            "This deletes the state of one key, which has {}.",
            size(bytes.ok_or_else(missing)?)
        ),
        detail: "This cannot be undone. The messages of the key stay, and the next one finds no state.".into(),
        names: vec![excerpt(key)],
        ..ActionEffect::default()
    })
}

fn drain(node: &NodeName, survey: &StateSurvey) -> Result<ActionEffect, Rejection> {
    survey.node(node)?;
    let children = reach::of_drain(&survey.cluster, node);
    let mut detail = format!(
        "Each child stops as soon as another node has room for it, and starts there. Groups restart together. \
         {node} gets no new children until you undrain it."
    );
    let is_temporary = |path: &&Path| {
        survey
            .cluster
            .member(path)
            .is_some_and(|member| member.restart == Restart::Temporary)
    };
    if let temporary @ 1.. = children.iter().filter(is_temporary).count() {
        detail += &format!(
            " {} for good.",
            counted(temporary, "temporary child ends", "temporary children end")
        );
    }
    Ok(on_children("interrupts", children, detail))
}

pub fn pool_size(pool: &Path, survey: &StateSurvey) -> Result<usize, Rejection> {
    survey.explain(pool)?;
    let supervisor = survey.cluster.supervisor(pool).filter(|supervisor| supervisor.is_pool);
    let why = "is not a pool: only a child with the key count can be scaled".into();
    let workers = supervisor
        .ok_or(Rejection::WrongState {
            path: pool.clone(),
            why,
        })?
        .children
        .iter();
    Ok(workers
        .filter(|id| {
            survey
                .cluster
                .member(&pool.child(id))
                .is_some_and(|worker| !worker.removed)
        })
        .count())
}

fn scale(from: usize, to: usize, (one, many): (&str, &str)) -> ActionEffect {
    let verb = if to < from { "stops and removes" } else { "adds" };
    ActionEffect {
        affected: from.abs_diff(to) as u64,
        summary: format!("This {verb} {}.", counted(from.abs_diff(to), one, many)),
        detail: format!(
            "The pool then has {}, until its spec is applied again.",
            counted(to, one, many)
        ),
        ..ActionEffect::default()
    }
}

fn redrive(path: &Path, until: Duration, visit: &PageVisit) -> Result<ActionEffect, Rejection> {
    let mut effect = on_letters("redrives", path, until, visit)?;
    effect.detail =
        "Each message waits for a worker again. It keeps its id and its history, and its attempts count from zero."
            .into();
    let cluster = &visit.survey.cluster;
    if let Some(mailbox) = cluster.mailbox(path) {
        let mut order = LetterOrder::new(cluster, mailbox);
        let late = effect.letters.iter().filter(|number| order.is_out_of_order(**number));
        effect.out_of_order = late.count() as u64;
        if !letters::may_be_out_of_order(&visit.address) {
            let redriven = effect.affected - effect.out_of_order;
            effect.summary = letter_summary("redrives", redriven, mailbox.dead.len() as u64);
        }
    }
    Ok(effect)
}

fn letter_summary(verb: &str, count: u64, all: u64) -> String {
    let part = if count < all {
        format!("{} of ", number(count))
    } else {
        String::new()
    };
    format!("This {verb} {part}{}.", counted(all, "dead letter", "dead letters"))
}

fn on_letters(verb: &str, path: &Path, until: Duration, visit: &PageVisit) -> Result<ActionEffect, Rejection> {
    let mut effect = ActionEffect::default();
    let mailbox = visit.survey.cluster.mailbox(path);
    for number in letters::selected(path, visit)? {
        let Some(letter) = mailbox
            .and_then(|mailbox| mailbox.dead.get(&number))
            .filter(|letter| letter.at <= until)
        else {
            continue;
        };
        if effect.names.len() < NAMED {
            effect.names.push(excerpt(&letter.content.shown_id(number)));
        }
        effect.until = effect.until.max(letter.at);
        effect.letters.push(number);
    }
    effect.affected = effect.letters.len() as u64;
    effect.summary = letter_summary(verb, effect.affected, visit.survey.mailbox(path)?.dead);
    Ok(effect)
}
