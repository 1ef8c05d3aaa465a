//! Checks at compile time that released structs and enum variants without a constructor keep their fields.
//!
//! A program can build them only with a literal. If this file does not compile, one of them has gained or lost a field,
//! which breaks such programs. Add a new type or variant instead, or remove its entry if the manual does not show it.

use pando_protocol::*;

/// Stands for a value of any type. Nothing here ever runs.
fn any<T>() -> T {
    unreachable!()
}

macro_rules! literals {
    ($($($name:ident)::+ { $($field:ident)* })*) => {
        $(const _: fn() = || _ = $($name)::+ { $($field: any()),* };)*
    };
}

// Release 32b8368 has these.
literals! {
    added::Feature { since name }
    added::Field { number kind feature }
    backup::RestoreAction::Add { after piece }
    backup::RestoreAction::Finish { pieces age_seconds }
    backup::RestoreStep { backup action }
    cause::Cause { path class message code signal incarnation node stderr }
    client::ClientError::Protocol { endpoint why }
    client::ClientError::TimedOut { endpoint limit }
    client::ClientError::Unreachable { tried }
    client::Receipt { number known }
    client::certs::CertsError::AuthorityKeyDoesNotFit { key certificate }
    client::certs::CertsError::DamagedAuthority { file expected certificate key }
    client::certs::CertsError::HalfAnAuthority { there missing }
    client::certs::CertsError::OtherCluster { file found asked }
    client::certs::CertsError::OtherHolder { folder found asked }
    client::certs::CertsError::Unwritable { file source }
    client::identity::IdentityError::KeyDoesNotFit { key certificate }
    client::identity::IdentityError::Nameless { file names }
    client::identity::IdentityError::NotPem { file expected }
    client::identity::IdentityError::OtherAuthority { certificate authority }
    client::identity::IdentityError::Unreadable { file source }
    client::identity::IdentityError::Unusable { folder why }
    client::quic::Bound { endpoint send_buffer receive_buffer }
    client::quic::DialError::Unresolved { address why }
    files::ChildFile { to checksum mode url }
    files::FileCall::Download { child require file }
    json::ClusterStatusJson { cluster view }
    json::NewTokenJson { name token }
    json::StatusJson { cluster nodes trees view }
    logs::LogPosition { series offset }
    logs::LogResume { positions began tail }
    mail::AttemptRow { life worker node incarnation began ended how class why stderr charged payer }
    mail::DeadLetterRow { id number mailbox life cause why died enqueued headers payload payload_base64 bytes attempts
        attempts_left_out }
    mail::Hand { number worker incarnation id attempt life asks headers payload }
    mail::Known { index number }
    mail::MailboxRow { path enqueued done dead waiting in_flight purged delayed undecided suspects charged redelivered
        ids_forgotten bytes max_messages max_bytes oldest_ms enqueued_per_minute done_per_minute paused closed blocked
        workers scheduled schedules }
    mail::MessageRow { id number mailbox state life charged enqueued headers payload payload_base64 bytes attempts
        attempts_left_out due }
    mail::Readiness { starts prefetch }
    mail::Sent { first accepted known duplicates due }
    mail::Settlement { hand word }
    mail::Word::Done { reply }
    mail::Word::Failed { error }
    mail::Word::Rejected { error }
    mail::WorkerRow { path node incarnation in_flight prefetch done streak sick }
    message::Asked::Dead { why }
    message::Asked::Done { reply }
    message::Asked::Open { attempts last }
    message::Call::Events { after last follow }
    message::Call::Kill { path signal }
    message::Call::Logs { path tail follow options }
    message::Call::Read { query freshness }
    message::Call::Transfer { to }
    message::Call::Upgrade { node restart force }
    message::Change::CancelScheduled { from ids }
    message::Change::PurgeDead { from letters }
    message::Change::PurgeMessages { from ids }
    message::Change::Redrive { from letters rate }
    message::Change::Revert { tree to leftover }
    message::Change::Scale { pool count }
    message::Change::Send { to messages asks }
    message::Change::SendLater { to messages when }
    message::Changed { differences event mail }
    message::Found::DeadLetters { letters total }
    message::Item::LogStart { node positions }
    message::LogLine { node incarnation at is_stderr line path continues position }
    message::MemberChange::Add { name address }
    message::MembersChanged { changed members }
    message::Query::Asked { of number by }
    message::Query::DeadLetter { of id }
    message::Query::DeadLetters { of letters after limit whole }
    message::Query::Message { of id }
    message::Query::Messages { of after limit whole }
    message::Query::Scheduled { of after limit whole }
    message::Reply::Found { found view }
    message::Reply::Killed { incarnation node pid }
    message::Reply::Transferred { leader }
    message::Settled { whole failed verdict ready configured missing updating stuck reverted can_spawn }
    message::ViewAge { answered_by leader confirmed age_ms }
    message::Write { client sequence lowest_unanswered change by }
    on_demand::OnDemand::Task { abandon_after }
    rejection::Rejection::BadMessage { index why }
    rejection::Rejection::BadSpec { tree mistakes }
    rejection::Rejection::Busy { node why }
    rejection::Rejection::Forbidden { needed yours }
    rejection::Rejection::KindChanged { path from to }
    rejection::Rejection::MailboxFull { path why }
    rejection::Rejection::MembersNotChanged { name what why }
    rejection::Rejection::NoLeader { waited why }
    rejection::Rejection::NoMailbox { path nearest }
    rejection::Rejection::NoSuchPath { path nearest }
    rejection::Rejection::NotTransferred { to why }
    rejection::Rejection::OutOfOrder { got expected }
    rejection::Rejection::RulesTooOld { what needed current too_old }
    rejection::Rejection::TooMany { what limit }
    rejection::Rejection::WrongNodeState { node why }
    rejection::Rejection::WrongState { path why }
    schedule::ScheduleRow { mailbox cron zone payload missed next last problem }
    service::InstanceRow { path incarnation node host ready ports main_port service served_port }
    service::RouteNode { name address losses }
    service::ServiceRoute { path address to wait workers }
    service::UnservedAddress { path address why }
    session::Build { name rules enforces }
    session::Desired { session index run end }
    session::DesiredChanges { since changed gone }
    session::Ending { path incarnation stop }
    session::LeaderWord::Answer { session number }
    session::LeaderWord::Applied { session through }
    session::LeaderWord::Granted { nonce session }
    session::LeaderWord::Hands { session hands }
    session::LeaderWord::Over { session }
    session::LeaderWord::Refused { nonce why }
    session::Member { name raft_id address votes }
    session::Members { index members }
    session::Obituary { node session how }
    session::Observation::Checked { path incarnation failure }
    session::Observation::Exited { path incarnation exit started }
    session::Observation::Kept { sessions runs }
    session::Observation::NeverStarted { path incarnation }
    session::Observation::Ready { path incarnation }
    session::Observation::Started { path incarnation pid is_ready }
    session::Observation::Stopping { path incarnation }
    session::Observation::WorkerReady { path incarnation readiness }
    session::RunnerWord::Beat { session number answered answered_age }
    session::RunnerWord::Holds { session hand window }
    session::RunnerWord::Observe { session number observation }
    session::SessionRequest { node nonce address role labels slots pid proven_over stopped }
    session::Wanted { path incarnation after delay spec }
    spec::ChildSpec { id restart backoff significant work }
    spec::Command { program args }
    spec::ExitRule { when action }
    spec::Intensity::Limited { max_restarts within }
    spec::Label { key value }
    spec::LivenessSpec { check every timeout failures }
    spec::NamedPort { name number }
    spec::Pool { count intensity process }
    spec::Ready::Exec { command within interval }
    spec::Ready::Network { check within interval }
    spec::Ready::Notify { within }
    spec::SpecMistake { at key what }
    spec::SupervisorSpec { strategy intensity auto_shutdown colocate children }
    spec_file::SpecBundle { spec contents }
    spec_file::SpecFileError::Mistakes { file_name mistakes }
    spec_file::SpecFileError::NotUtf8 { file_name line column }
    spec_file::SpecFileError::TooLarge { file_name }
    spec_file::SpecFileError::Unreadable { file source }
    token::TokenChange::Create { name role path days hash }
    token::TokenRow { name role path created expires }
    view::BuildRow { node build }
    view::CauseRow { path class code signal message stderr }
    view::ClusterRow { cluster leader term applied cluster_time_ms voters rules builds }
    view::EventRow { number cluster_time_ms at kind path node text by }
    view::Explanation { row now next gives_up update last window node_losses start_failures avoided_nodes }
    view::HistoryRow { incarnation node cause charged payer decision count first last chain earlier }
    view::MemberRow { name raft_id role address lag answers }
    view::NodeRow { name role state session lease_age_ms pid children used slots labels enforces losses address
        start_failures unserved }
    view::SpecRow { number applied current previous complete }
    view::StartFailure { node path children why since_ms avoided_for_ms }
    view::TreeRow { path kind state verdict node incarnation pid uptime_ms live restarts restart_rate alive configured
        waiting mailbox }
    view::VoterRow { name raft_id address lag }
    worker::FromWorker::Done { ids reply }
    worker::FromWorker::Failed { id error retry }
    worker::FromWorker::Progress { id }
    worker::FromWorker::Ready { starts prefetch concurrency }
    worker::FromWorker::Returned { ids }
    worker::FromWorker::Started { id }
    worker::Message { id attempt life payload headers }
    worker::ToWorker::Error { error }
    worker::WorkerError::Connect { path source }
    worker::WorkerError::Io { what source }
}

// Release 941eb369 adds these.
literals! {
    backup::TreeStep::Add { after piece }
    backup::TreeStep::Begin { rules age_seconds }
    backup::TreeStep::Finish { pieces }
    child::Request::Ask { to message options }
    child::Request::Send { to messages when }
    child::Response::Reply { id reply }
    deploy::Move { path from to }
    deploy::PlannedChange::FilesFetched { node runs problem }
    deploy::PlannedChange::RevertKeepingSizes { tree to leftover }
    files::FileCall::Prepare { child spec }
    mail::Word::RetryAfter { error after }
    message::Call::Certificate { node new }
    message::Change::DeleteStates { from keys }
    message::Found::Keys { keys summary }
    message::Query::Key { of key }
    message::Query::Keys { of after limit whole }
    message::Query::Spec { tree number with_secrets }
    operation::Operation::DeleteStates { from keys }
    session::Observation::Rechecked { path incarnation failure }
    token::TokenChange::RevokeCertificates { name now }
    worker::FromWorker::DoneWith { id effects }
    worker::FromWorker::RetryAfter { id error after }
}

// Release 0.8 (33ffd81e) adds these.
literals! {
    child::Response::Problems { cluster problems }
    handover::HandoverStage::Done { kept }
    handover::HandoverStep::Begin { force }
    mail::Word::Hung { error }
    message::Call::Disk { node remove }
    message::Call::Handover { node step }
    message::Change::SetStates { of states }
    message::Change::TreatWaiting { of numbers treatment }
    message::Query::MatchingMessages { of filter after limit whole }
    operation::Operation::SetStates { of states }
    operation::Operation::TreatWaiting { of numbers treatment }
    session::LeaderWord::GrantedFor { nonce session lease }
    session::LeaderWord::Lacks { session refused expected }
    session::LeaderWord::LeaseAdvice { index lease }
    session::LeaderWord::RevokedNodes { index until }
    session::LeaderWord::Twin { why }
    session::Observation::GivenBack { path incarnation why }
    task_streams::WindowSize { rows columns }
    worker::ToWorker::Cancel { id }
}

// Release 0.9 (0bbb8a21) adds these.
literals! {
    child::Request::Cancel { to id }
    child::Request::Status { to id }
    mail::Cancellation { was }
    message::Change::CancelMessage { of id by }
    message::Query::LastErrors { of among }
    message::Query::MessageStatus { of id by }
    operation::Operation::CancelMessage { of id by }
    session::LeaderWord::Cancel { session hands }
    worker::ToWorker::Withdraw { id }
}
