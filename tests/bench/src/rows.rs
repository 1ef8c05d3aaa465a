//! Defines the rows of the benchmark table, each with its measurement, unit, compared systems and goal.

use clap::ValueEnum;

/// A number that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Row {
    /// A durable command, one client.
    Command,
    /// Durable commands of 64 clients.
    Commands64,
    /// Durable commands of 1,000 clients.
    Commands1000,
    /// The flushes of the disk for one commit of one voter.
    Flushes,
    /// A child that exits: beyond the backoff, until the first instruction of the next run.
    Restart,
    /// A node process is killed, the leader survives: until its child's first instruction elsewhere.
    NodeKilled,
    /// The same, the leader's node.
    LeadingNodeKilled,
    /// A node process and its guard are killed at once.
    NodeGone,
    /// A node process is stopped (SIGSTOP).
    NodeHung,
    /// One changed line among 20,000 files, for six workers: the processor time of the nodes.
    Deploy,
    /// The same: the most that one node writes.
    DeployWrites,
    /// The first deploy of those files, until all workers run.
    FirstDeploy,
    /// The same: the processor time of the nodes.
    FirstDeployCpu,
    /// The failover of a child with those files.
    FilesFailover,
    /// Small HTTP requests through a service address to another node, over 50 open connections.
    ServiceSmall,
    /// The same with a new connection for each request.
    ServiceConnect,
    /// Answers of 10 MB through a service address to another node, over 4 connections.
    ServiceLarge,
    /// The longest wait of a new request after the child of a service is killed.
    ServiceWaitChild,
    /// The same after its node is killed.
    ServiceWaitNode,
    /// The same if that node is the leader.
    ServiceWaitLeader,
    /// Leader killed under the writes of 8 clients: the longest gap between acknowledged ones.
    WriteGap,
    /// Leader stopped (SIGSTOP): the same.
    WriteGapHung,
    /// Clients that connect between the death of a leader and the next one: how much later than the others they are served.
    LateClient,
    /// The same, where the leader is stopped.
    LateClientHung,
    /// A child that always fails: restarts in its first 3 s.
    FailingRestarts,
    /// The same: CPU time of all processes of Pando, above idle.
    FailingCpu,
    /// 100 children, nothing to do: CPU of a node with its guard and reapers.
    IdleCpu,
    /// The same: their memory.
    IdleMemory,
    /// 10,000 children: what each takes in a voter.
    TreeMemory,
    /// The same: committed starts.
    TreeStarts,
    /// The same: how long the whole tree takes to be read.
    TreeAnswer,
    /// 1,000 agents with 20,000 children: CPU of the idle leader.
    FleetCpu,
    /// The same: its memory.
    FleetMemory,
    /// The same: the time until all children are ready.
    FleetStarts,
    /// The same: a durable command, one client.
    FleetCommand,
    /// The same: the slowest of `pando status`, `node ls`, `tree` and `where`.
    FleetRead,
    /// The same: the time from the loss of a tenth of the agents until their children run elsewhere.
    FleetLoss,
    /// The same: the leases that living agents lose in all this.
    FleetLoad,
    /// The same: the leases that they lose in three changes of leader.
    FleetLeases,
    /// The same: the leases that they lose when a dead voter returns.
    FleetReturn,
    /// The same, after all leases have ended: the time until every agent has a session again.
    FleetGrants,
    /// The same: the time from the last grant until all children run.
    FleetRecovery,
    /// The rules alone, after all leases have ended: the cluster time from the first grant until all children are assigned.
    Recovery,
    /// The web page of a tree with 10,000 members: time until it has arrived.
    PageTime,
    /// The same: its size.
    PageSize,
    /// The same, 100 open pages while nothing changes: CPU of their node.
    PagesCpu,
    /// Publish 100 B, 1,000 in flight, fsynced on a majority.
    Publish,
    /// Consume and settle, prefetch 100.
    Consume,
    /// The same: the processor time of the three servers for one message.
    ConsumeCpu,
    /// Publish and consume at once, from the first publish to the last settlement.
    Both,
    /// The messages that a fast worker handles per log entry, if each sync takes 50 ms.
    PerEntry,
    /// The log entries per message, for a backlog of jobs of 3 ms.
    JobEntries,
    /// The time for redriven letters, compared with their first run.
    Redriven,
    /// Send 100 B over HTTP, 10,000 lines in each request.
    HttpLines,
    /// That rate, compared with `pando send --lines`.
    HttpShare,
    /// 10,000 single messages, sent and handled with the Python library.
    Python,
    /// The same, sent in batches.
    PythonBatches,
    /// The processor time of Python for one `send_blocking` in a child.
    SendBlocking,
    /// The same for Django's `enqueue`.
    Enqueue,
    /// The requests for 100 sends, if 100 tasks in Python send over HTTP.
    HttpSends,
    /// The same: the processor time of Python for one send.
    HttpSendsCpu,
    /// Messages with 10,000 keys and 100 B of state, sent and handled at once.
    Keyed,
    /// That rate, compared with plain messages.
    KeyedShare,
    /// An ask of one key, one client.
    Ask,
    /// That time, compared with a durable command.
    AskRatio,
    /// The log entries per ask, while 100 tasks of a child ask one key.
    AskEntries,
    /// The log entries per message, while 100 tasks of a child send, each time with another delay.
    DelayedEntries,
    /// The time of `pando ask` beyond the 600 ms of the handler.
    SlowReply,
    /// The same over HTTP.
    SlowReplyHttp,
    /// The first message of a pool whose workers all sleep: until its handler runs.
    Wake,
    /// 40 messages of 2 s, while a pool grows from 0 to 8 workers.
    Burst,
    /// The idle processor time of a cluster with 1,000 sleeping pools, compared with an empty one.
    SleepingCpu,
    /// The messages per second under a rate of 20, with one worker.
    Rate1,
    /// The same with 8 workers.
    Rate8,
    /// The time for a message among a million keys, compared with 10,000.
    MillionKeys,
    /// A flow of 3,000 short Python tasks, until its notice is handled.
    Flow,
    /// Four messages of one tenant, behind 5,000 of another with 5 ms each.
    SmallTenant,
    /// The time for a message among 10,000 tenants, compared with one.
    ManyTenants,
    /// The time for a message among 100,000 open flows, compared with one.
    ManyFlows,
    /// 10,000 messages of which 10 fail by the worker's word, 3 attempts.
    Failing,
    /// The same, where the worker's process aborts.
    Aborting,
    /// The time until 100 good messages between 600 failing ones are done.
    BehindFailures,
    /// That time, compared with workers that never become sick.
    BehindFailuresRatio,
    /// Leader killed during steady publish and consume: the longest time without a confirmation.
    LeaderConfirms,
    /// The same: the longest time without a message that a worker handled.
    LeaderHandles,
    /// 1,000,000 waiting messages of 100 B: the largest voter after a snapshot.
    Memory,
    /// The same: the largest that a voter was while they came in and the snapshot was written.
    MemoryPeak,
    /// The same: what a small write waited longest while the snapshot was written.
    SnapshotStall,
    /// 1,000 MiB wait while 3,000 MiB pass: the bytes that a voter writes, compared with the traffic.
    BacklogWrites,
    /// The same: the start of a voter afterwards.
    BacklogStart,
    /// `pando explain`, from the start of the process to its end.
    CliCall,
    /// The refusal of a command that exceeds a size limit.
    Refusal,
    /// Ctrl-C of `pando dev` with one child.
    DevStop,
}

/// What is measured in one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// Durable commands.
    Commands,
    /// What a commit asks of the disk.
    Flushes,
    /// A child that exits.
    Restart,
    /// Nodes that die or hang, and what ran there.
    Failover,
    /// A folder with many files.
    Deploy,
    /// The throughput of a service address.
    Forwarding,
    /// The clients of a service during a failover.
    ServiceWaits,
    /// Leaders that die or hang, and who writes meanwhile.
    Gaps,
    /// A child that always fails.
    AlwaysFailing,
    /// Nothing to do.
    Idle,
    /// Very many children.
    ManyChildren,
    /// Very many agents.
    Fleet,
    /// Very many nodes in the rules alone.
    Recovery,
    /// The web page.
    Dashboard,
    /// Messages a second.
    Throughput,
    /// Messages with slow commits.
    SlowCommits,
    /// A backlog of short jobs, and a redrive.
    ShortJobs,
    /// Messages over HTTP.
    OverHttp,
    /// The Python library.
    Python,
    /// Its blocking sends.
    BlockingSends,
    /// Its concurrent sends over HTTP.
    HttpSends,
    /// Messages with keys and state.
    Keys,
    /// The time until a reply.
    Asking,
    /// The log entries that the tasks of a child share.
    SharedEntries,
    /// The time until the reply of a slow handler.
    SlowReplies,
    /// A sleeping pool gets one message.
    Wake,
    /// It gets many.
    Burst,
    /// Very many pools sleep.
    SleepingPools,
    /// A mailbox has a rate.
    Rate,
    /// Very many keys.
    MillionKeys,
    /// A fan-out and its fan-in, in Python.
    Flow,
    /// A tenant behind the backlog of another.
    SmallTenant,
    /// Very many tenants.
    ManyTenants,
    /// Very many flows.
    ManyFlows,
    /// Poison by the worker's word.
    Failing,
    /// Poison that kills.
    Aborting,
    /// Good messages between failing ones.
    BehindFailures,
    /// The leader dies under messages.
    Leader,
    /// Many messages wait.
    Memory,
    /// Messages pass while a large backlog waits.
    Backlog,
    /// What a person waits for.
    Terminal,
}

/// Whom Pando is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// What the kernel takes for the same without anybody who decides or remembers.
    Floor,
    /// runit's supervisor of one process.
    Runsv,
    /// rsync, between local folders.
    Rsync,
    /// etcd, three members.
    Etcd,
    /// The same with the shortest times until an election that it takes.
    TunedEtcd,
    /// Pando with the same heartbeat and longest time until an election.
    TunedPando,
    /// NATS JetStream, a stream with three replicas.
    Nats,
    /// The same with `sync_interval: always`, which needs version 2.10.
    SyncedNats,
    /// RabbitMQ, a quorum queue.
    Rabbit,
    /// Erlang/OTP, three connected nodes.
    Otp,
    /// Two HAProxy in TCP mode, with mutual TLS between them.
    Haproxy,
    /// arq on Redis with `appendfsync always`.
    Arq,
    /// Dramatiq on the same.
    Dramatiq,
    /// Celery on the same.
    Celery,
    /// Another build of Pando, which `--baseline` names.
    Baseline,
}

/// What is to be reached.
#[derive(Debug, Clone, Copy)]
pub enum Goal {
    /// By the median: at least so many times each of these.
    Times(&'static [(Peer, f64)]),
    /// By the median: at most so many times this one.
    AtMostTimes(Peer, f64),
    /// By the median: at least so much.
    AtLeast(f64),
    /// By the median: at most so much.
    AtMost(f64),
    /// By the median, and by the largest of all.
    Within { median: f64, most: f64 },
    /// Each of them: at most so much. For what may never happen, of which a median would tell nothing.
    EachAtMost(f64),
    /// Each of them.
    Between(f64, f64),
}

/// What a row is.
#[derive(Debug, Clone, Copy)]
pub struct Facts {
    /// What it is measured with.
    pub subject: Subject,
    /// What is measured, in words.
    pub what: &'static str,
    /// The unit.
    pub unit: &'static str,
    /// What is to be reached; `None`: it is only told.
    pub goal: Option<Goal>,
}

/// A lease, and what a node that is gone may take beyond it. Milliseconds.
const GONE_WITHIN: Goal = Goal::EachAtMost(2_000.0 + 300.0);

impl Row {
    /// Every row, in the order in which they are shown.
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Its name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }

    /// What it is.
    pub fn facts(self) -> Facts {
        use Goal::{AtLeast, AtMost, AtMostTimes, Between, EachAtMost, Times, Within};
        let row = |subject, what, unit, goal| Facts {
            subject,
            what,
            unit,
            goal: Some(goal),
        };
        let forwarded = |what, unit| row(Subject::Forwarding, what, unit, Times(&[(Peer::Haproxy, 0.8)]));
        let waited = |what| Facts {
            subject: Subject::ServiceWaits,
            what,
            unit: "ms",
            goal: None,
        };
        let told = |subject, what, unit| Facts {
            subject,
            what,
            unit,
            goal: None,
        };
        match self {
            Self::Command => row(
                Subject::Commands,
                "a durable command, one client",
                "ms",
                AtMostTimes(Peer::Etcd, 1.0),
            ),
            Self::Commands64 => told(Subject::Commands, "durable commands, 64 clients", "/s"),
            Self::Commands1000 => told(Subject::Commands, "the same, 1,000 clients", "/s"),
            Self::Flushes => told(Subject::Flushes, "flushes of the disk for a commit of one voter", ""),
            Self::Restart => {
                let what = "a child's exit to its next first instruction, less the backoff, decided by a majority";
                row(Subject::Restart, what, "ms", AtMostTimes(Peer::Runsv, 0.8))
            }
            Self::NodeKilled => {
                let what = "node process `kill -9`, the leader survives: its child's first sign of life elsewhere";
                row(Subject::Failover, what, "ms", AtMost(30.0))
            }
            Self::LeadingNodeKilled => row(Subject::Failover, "the same of the leader's node", "ms", AtMost(150.0)),
            Self::NodeGone => row(
                Subject::Failover,
                "node process and guard `kill -9`: the same",
                "ms",
                GONE_WITHIN,
            ),
            Self::NodeHung => row(
                Subject::Failover,
                "node process stopped with SIGSTOP: the same",
                "ms",
                GONE_WITHIN,
            ),
            Self::Deploy => {
                let what = "one changed line among 20,000 files, for six workers: CPU of all nodes";
                row(Subject::Deploy, what, "s", AtMostTimes(Peer::Rsync, 2.0))
            }
            Self::DeployWrites => told(Subject::Deploy, "the same: the most that one node writes", "MB"),
            Self::FirstDeploy => told(
                Subject::Deploy,
                "the first deploy of those files, until all workers run",
                "s",
            ),
            Self::FirstDeployCpu => told(Subject::Deploy, "the same: CPU of all nodes", "s"),
            Self::FilesFailover => told(
                Subject::Deploy,
                "`kill -9` of a node, until its child runs elsewhere with those files",
                "s",
            ),
            Self::ServiceSmall => forwarded("small requests to a service on another node, 50 connections", "/s"),
            Self::ServiceConnect => forwarded("the same with a new connection for each request", "/s"),
            Self::ServiceLarge => forwarded("the same with answers of 10 MB, 4 connections", "MB/s"),
            Self::ServiceWaitChild => waited("`kill -9` of a service's child: longest wait of a new request"),
            Self::ServiceWaitNode => waited("the same for its node"),
            Self::ServiceWaitLeader => waited("the same if that node is the leader"),
            Self::WriteGap => {
                let what = "leader `kill -9`, eight clients: longest gap of acknowledged writes";
                row(
                    Subject::Gaps,
                    what,
                    "ms",
                    Within {
                        median: 60.0,
                        most: 200.0,
                    },
                )
            }
            Self::WriteGapHung => row(
                Subject::Gaps,
                "leader stopped with SIGSTOP: the same",
                "ms",
                AtMost(800.0),
            ),
            Self::LateClient => {
                let what = "clients that connect within the gap of `write-gap`: served later than its end by";
                row(Subject::Gaps, what, "ms", EachAtMost(100.0))
            }
            Self::LateClientHung => row(
                Subject::Gaps,
                "the same within the gap of `write-gap-hung`",
                "ms",
                EachAtMost(100.0),
            ),
            Self::FailingRestarts => {
                let what = "a child that always fails (50 ms to 1 s): restarts in its first 3 s";
                row(Subject::AlwaysFailing, what, "", Between(6.0, 10.0))
            }
            Self::FailingCpu => {
                let what = "the same: CPU of all nodes, guards and reapers above idle";
                told(Subject::AlwaysFailing, what, "ms")
            }
            Self::IdleCpu => {
                let what = "three nodes, 100 children, nothing to do: a node with guard and reapers, of a core";
                row(Subject::Idle, what, "%", AtMost(3.0))
            }
            Self::IdleMemory => row(Subject::Idle, "the same: their memory", "MB", AtMost(60.0)),
            Self::TreeMemory => told(
                Subject::ManyChildren,
                "10,000 children: what a voter takes for each",
                "KB",
            ),
            Self::TreeStarts => row(
                Subject::ManyChildren,
                "the same: committed starts",
                "/s",
                AtLeast(10_000.0),
            ),
            Self::TreeAnswer => row(Subject::ManyChildren, "the same: all of `tree`", "ms", AtMost(200.0)),
            Self::FleetCpu => row(
                Subject::Fleet,
                "many agents: share of a core on the idle leader",
                "%",
                AtMost(15.0),
            ),
            Self::FleetMemory => told(Subject::Fleet, "the same: its memory", "MB"),
            Self::FleetStarts => told(Subject::Fleet, "the same: starting all children", "s"),
            Self::FleetCommand => told(Subject::Fleet, "the same: a durable command, one client", "ms"),
            Self::FleetRead => told(
                Subject::Fleet,
                "the same: slowest of `status`, `node ls`, `tree` and `where`",
                "s",
            ),
            Self::FleetLoss => told(Subject::Fleet, "the same: failover of a tenth of the agents", "s"),
            Self::FleetLoad => row(Subject::Fleet, "the same: leases lost in all this", "", EachAtMost(0.0)),
            Self::FleetLeases => row(
                Subject::Fleet,
                "the same: leases lost in changes of leader",
                "",
                EachAtMost(0.0),
            ),
            Self::FleetReturn => row(
                Subject::Fleet,
                "the same: leases lost if a voter returns",
                "",
                EachAtMost(0.0),
            ),
            Self::FleetGrants => told(
                Subject::Fleet,
                "the same, all leases have ended: granting new sessions",
                "s",
            ),
            Self::FleetRecovery => row(
                Subject::Fleet,
                "the same: from the last grant until all children run",
                "s",
                EachAtMost(10.0),
            ),
            Self::Recovery => row(
                Subject::Recovery,
                "cluster time to recover after all leases have ended",
                "s",
                EachAtMost(15.0),
            ),
            Self::PageTime => row(
                Subject::Dashboard,
                "web page of a tree with 10,000 members",
                "ms",
                AtMost(100.0),
            ),
            Self::PageSize => row(Subject::Dashboard, "the same: its size", "KB", EachAtMost(300.0)),
            Self::PagesCpu => told(
                Subject::Dashboard,
                "the same, 100 open pages: share of a core above idle",
                "%",
            ),
            Self::Publish => {
                let what = "100,000 messages of 100 B in, 1,000 in flight";
                row(
                    Subject::Throughput,
                    what,
                    "/s",
                    Times(&[(Peer::Nats, 1.8), (Peer::Rabbit, 7.0)]),
                )
            }
            Self::Consume => {
                let what = "the same out, with up to 1,100 unacknowledged";
                row(Subject::Throughput, what, "/s", Times(&[(Peer::Nats, 1.2)]))
            }
            Self::ConsumeCpu => told(Subject::Throughput, "the same: CPU of the three servers for one", "µs"),
            Self::Both => row(Subject::Throughput, "both at once", "/s", Times(&[(Peer::Nats, 1.5)])),
            Self::PerEntry => row(
                Subject::SlowCommits,
                "messages handled per log entry, with syncs of 50 ms",
                "",
                AtLeast(500.0),
            ),
            Self::JobEntries => {
                let what = "log entries per message, for a backlog of jobs of 3 ms";
                row(Subject::ShortJobs, what, "", AtMost(0.25))
            }
            Self::Redriven => {
                let what = "10,000 redriven letters, compared with their first run";
                row(Subject::ShortJobs, what, "×", AtMost(1.5))
            }
            Self::HttpLines => Facts {
                subject: Subject::OverHttp,
                what: "send 100 B over HTTP, 10,000 in each request",
                unit: "/s",
                goal: None,
            },
            Self::HttpShare => row(
                Subject::OverHttp,
                "that rate, compared with `pando send --lines`",
                "×",
                AtLeast(0.5),
            ),
            Self::Python => {
                let what = "Python library: 10,000 single messages of 100 B, sent and handled";
                row(
                    Subject::Python,
                    what,
                    "/s",
                    Times(&[(Peer::Arq, 3.0), (Peer::Dramatiq, 8.0), (Peer::Celery, 3.0)]),
                )
            }
            Self::PythonBatches => told(Subject::Python, "the same, sent with `send_many`", "/s"),
            Self::SendBlocking => {
                let what = "CPU of Python for one `send_blocking` in a child";
                row(Subject::BlockingSends, what, "µs", AtMostTimes(Peer::Dramatiq, 1.0))
            }
            Self::Enqueue => {
                let what = "the same for Django's `enqueue`";
                row(Subject::BlockingSends, what, "µs", AtMostTimes(Peer::Dramatiq, 1.0))
            }
            Self::HttpSends => {
                let what = "100 tasks in Python send over HTTP: requests for 100 sends";
                row(Subject::HttpSends, what, "", AtMost(10.0))
            }
            Self::HttpSendsCpu => told(Subject::HttpSends, "the same: CPU of Python for one send", "µs"),
            Self::Keyed => told(
                Subject::Keys,
                "messages with 10,000 keys and 100 B of state, sent and handled",
                "/s",
            ),
            Self::KeyedShare => told(Subject::Keys, "that rate, compared with plain messages", "×"),
            Self::Ask => told(Subject::Asking, "`ask` of one key, one client", "ms"),
            Self::AskRatio => row(
                Subject::Asking,
                "that time, compared with a durable command",
                "×",
                AtMost(3.0),
            ),
            Self::AskEntries => {
                let what = "log entries per ask, while 100 tasks of a child ask one key";
                row(Subject::SharedEntries, what, "", AtMost(1.1))
            }
            Self::DelayedEntries => {
                let what = "log entries per message, while they send, each time with another delay";
                row(Subject::SharedEntries, what, "", AtMost(0.1))
            }
            Self::SlowReply => {
                let what = "`pando ask`, beyond the 600 ms of the handler";
                row(Subject::SlowReplies, what, "ms", AtMost(20.0))
            }
            Self::SlowReplyHttp => row(Subject::SlowReplies, "the same over HTTP", "ms", AtMost(20.0)),
            Self::Wake => {
                let what = "first message of a sleeping pool, including the program's start";
                row(Subject::Wake, what, "ms", AtMost(50.0))
            }
            Self::Burst => {
                let what = "40 messages of 2 s, from 0 to 8 workers";
                row(Subject::Burst, what, "s", AtMostTimes(Peer::Celery, 1.1))
            }
            Self::SleepingCpu => {
                let what = "idle CPU with 1,000 sleeping pools, compared with none";
                row(Subject::SleepingPools, what, "×", AtMost(1.0))
            }
            Self::Rate1 => row(Subject::Rate, "a rate of 20/s, one worker", "/s", Between(19.0, 20.05)),
            Self::Rate8 => row(Subject::Rate, "the same, 8 workers", "/s", Between(19.0, 20.05)),
            Self::MillionKeys => {
                let what = "time for a message among 1,000,000 keys, compared with 10,000";
                told(Subject::MillionKeys, what, "×")
            }
            Self::Flow => {
                let what = "a flow of 3,000 short Python tasks, until its notice is handled";
                row(Subject::Flow, what, "s", AtMostTimes(Peer::Celery, 0.2))
            }
            Self::SmallTenant => {
                let what = "four messages of one tenant, behind 5,000 of another with 5 ms each";
                row(Subject::SmallTenant, what, "ms", EachAtMost(1_000.0))
            }
            Self::ManyTenants => {
                let what = "time for a message among many tenants, compared with one";
                row(Subject::ManyTenants, what, "×", AtMost(2.0))
            }
            Self::ManyFlows => {
                let what = "time for a message among many open flows, compared with one";
                row(Subject::ManyFlows, what, "×", AtMost(2.0))
            }
            Self::Failing => {
                let what = "10,000 of which 10 cannot be handled, by the worker's word";
                row(Subject::Failing, what, "s", AtMostTimes(Peer::Nats, 1.0))
            }
            Self::Aborting => row(
                Subject::Aborting,
                "the same, and the worker dies of them",
                "s",
                AtMost(0.5),
            ),
            Self::BehindFailures => told(Subject::BehindFailures, "100 good messages between 600 that fail", "ms"),
            Self::BehindFailuresRatio => {
                let what = "the same, compared with `suspect_after = 1000`";
                row(Subject::BehindFailures, what, "×", AtMost(2.0))
            }
            Self::LeaderConfirms => {
                let what = "leader `kill -9` during 500 messages a second: longest time in which none was confirmed";
                row(Subject::Leader, what, "ms", AtMost(100.0))
            }
            Self::LeaderHandles => {
                let what = "the same: longest time in which none was handled";
                Facts {
                    subject: Subject::Leader,
                    what,
                    unit: "ms",
                    goal: None,
                }
            }
            Self::Memory => row(
                Subject::Memory,
                "1,000,000 messages wait: the largest voter after a snapshot",
                "MB",
                AtMost(300.0),
            ),
            Self::MemoryPeak => told(
                Subject::Memory,
                "the same: the largest that a voter was until then",
                "MB",
            ),
            Self::SnapshotStall => {
                let what = "the same: what a small write waits longest while a snapshot is written";
                told(Subject::Memory, what, "ms")
            }
            Self::BacklogWrites => {
                let what = "1,000 MiB wait while 3,000 MiB pass: the writes of a voter, compared with the traffic";
                row(Subject::Backlog, what, "×", AtMost(2.0))
            }
            Self::BacklogStart => told(Subject::Backlog, "the same: the start of a voter afterwards", "s"),
            Self::CliCall => {
                let what = "`pando explain`, from the start of the process to its end";
                row(Subject::Terminal, what, "ms", AtMost(15.0))
            }
            Self::Refusal => {
                let what = "the refusal of a command that exceeds a size limit by one";
                row(Subject::Terminal, what, "ms", EachAtMost(1_000.0))
            }
            Self::DevStop => {
                let what = "Ctrl-C of `pando dev` with one child";
                row(Subject::Terminal, what, "s", EachAtMost(3.0))
            }
        }
    }

    /// What it is measured with.
    pub fn subject(self) -> Subject {
        self.facts().subject
    }

    /// Whether a peer of its subject is measured in this row too.
    pub fn has_beside(self, peer: Peer) -> bool {
        match self {
            _ if peer == Peer::Baseline => true,
            Self::LateClient | Self::LateClientHung | Self::TreeStarts | Self::TreeAnswer | Self::PythonBatches => {
                false
            }
            Self::DeployWrites | Self::FilesFailover => false,
            Self::Commands64 | Self::Commands1000 => peer != Peer::Floor,
            _ => true,
        }
    }
}

impl Subject {
    /// Every subject, in order.
    pub const ALL: [Self; 41] = [
        Self::Commands,
        Self::Flushes,
        Self::Restart,
        Self::Failover,
        Self::Deploy,
        Self::Forwarding,
        Self::ServiceWaits,
        Self::Gaps,
        Self::AlwaysFailing,
        Self::Idle,
        Self::ManyChildren,
        Self::Fleet,
        Self::Recovery,
        Self::Dashboard,
        Self::Throughput,
        Self::SlowCommits,
        Self::ShortJobs,
        Self::OverHttp,
        Self::Python,
        Self::BlockingSends,
        Self::HttpSends,
        Self::Keys,
        Self::Asking,
        Self::SharedEntries,
        Self::SlowReplies,
        Self::Wake,
        Self::Burst,
        Self::SleepingPools,
        Self::Rate,
        Self::MillionKeys,
        Self::Flow,
        Self::SmallTenant,
        Self::ManyTenants,
        Self::ManyFlows,
        Self::Failing,
        Self::Aborting,
        Self::BehindFailures,
        Self::Leader,
        Self::Memory,
        Self::Backlog,
        Self::Terminal,
    ];

    /// Whom it is compared with.
    pub fn peers(self) -> &'static [Peer] {
        match self {
            Self::Commands => &[Peer::Floor, Peer::Etcd],
            Self::Restart => &[Peer::Floor, Peer::Runsv],
            Self::Failover | Self::ManyChildren => &[Peer::Otp],
            Self::Deploy => &[Peer::Rsync],
            Self::Forwarding => &[Peer::Haproxy],
            Self::Gaps => &[Peer::Etcd, Peer::TunedEtcd, Peer::TunedPando, Peer::Rabbit],
            Self::Throughput => &[Peer::Nats, Peer::SyncedNats, Peer::Rabbit],
            Self::Failing | Self::Aborting | Self::Leader => &[Peer::Nats, Peer::Rabbit],
            Self::Python => &[Peer::Arq, Peer::Dramatiq, Peer::Celery],
            Self::BlockingSends => &[Peer::Dramatiq],
            Self::Burst | Self::Flow => &[Peer::Celery],
            Self::AlwaysFailing
            | Self::BehindFailures
            | Self::Flushes
            | Self::SlowCommits
            | Self::ShortJobs
            | Self::Idle
            | Self::Fleet
            | Self::Recovery
            | Self::ServiceWaits
            | Self::Dashboard
            | Self::Memory
            | Self::OverHttp
            | Self::HttpSends
            | Self::Keys
            | Self::Asking
            | Self::SharedEntries
            | Self::SlowReplies
            | Self::Wake
            | Self::SleepingPools
            | Self::Rate
            | Self::MillionKeys
            | Self::SmallTenant
            | Self::ManyTenants
            | Self::ManyFlows
            | Self::Backlog
            | Self::Terminal => &[],
        }
    }

    /// Its peers, and the other build of Pando if one was measured.
    pub fn compared(self) -> impl Iterator<Item = &'static Peer> {
        self.peers().iter().chain(&[Peer::Baseline])
    }
}

impl Peer {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Floor => "floor",
            Self::Runsv => "runsv",
            Self::Rsync => "rsync",
            Self::Etcd => "etcd",
            Self::TunedEtcd => "tuned etcd",
            Self::TunedPando => "tuned Pando",
            Self::Nats => "NATS",
            Self::SyncedNats => "synced NATS",
            Self::Rabbit => "RabbitMQ",
            Self::Haproxy => "HAProxy",
            Self::Otp => "OTP",
            Self::Arq => "arq",
            Self::Dramatiq => "Dramatiq",
            Self::Celery => "Celery",
            Self::Baseline => "baseline",
        }
    }
}
