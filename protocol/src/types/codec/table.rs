//! Defines the table of the fields, spec keys and commands that later releases added.
//! Each entry names the version of the rules, Pando's replicated state machine, that introduced it.
//!
//! To add a field to a struct that is sent or stored, give it a row here and name that row at the field:
//!
//! ```text
//!   #[serde(default, with = "added::Nice")]
//!   pub nice: i8,
//! ```
//!
//! Older data without the field decodes to the default value of the field's type. The codec, the check of commands
//! before they enter the Raft log, and the placement of children all read this table. No other code has to check
//! versions. Each row belongs to one field. After a release, the row's number and the field's type must never change.

pub(crate) use super::field::MARK;
use super::field::fields;
pub use super::field::{Feature, Field, FieldKind};

fields! {
    // Nodes and versions: 1 to 19.
    1 NodeRules: Detail since 4, "the version that a node knows";
    2 Builds: Detail since 4, "the builds of the nodes";
    3 ClusterRules: Detail since 4, "the version that the cluster uses";
    4 NodesTooOld: Detail since 4, "the nodes that are too old for a request";

    // Supervision: 20 to 39.
    20 SpecSwitch: Detail since 4, "the order of removed and added children";
    21 WaitsFor: Detail since 4, "what a changed child waits for";
    22 RunStop: Detail since 4, "the changed stop signal and grace period of a run";
    23 EndingStop: Detail since 4, "the signal and grace period of a stop";
    24 Exits: Detail since 4, "the counts of exits by kind";
    25 FailingFor: Detail since 4, "since when a node cannot start a child";
    26 AvoidedNodes: Detail since 4, "the nodes that a child avoids";
    27 NodeStartFailures: Detail since 4, "the programs that a node cannot start";

    // Processes: 40 to 59.
    40 LeftBehind: Detail since 4, "the number of processes left behind";
    41 ProbeFailure: Detail since 4, "the reason why a probe failed";

    // Mailboxes: 60 to 79.
    60 MessageNumbers: Detail since 4, "the message numbers that are in use";
    61 MailThrottle: Detail since 4, "the recent events of a mailbox";
    62 WorkerFailures: Detail since 4, "the failures of a worker";
    63 SentDuplicates: Detail since 4, "the states of messages that were sent again";
    64 RefusedLine: Detail since 4, "the last line of a worker that was refused";
    65 DeliveryWindow: Detail since 5, "the memory of a node for delivered messages";
    66 Unstarted: Detail since 7, "the messages that a dying worker had not started";
    67 Searcher: Detail since 7, "the worker that searches for a poison message";
    68 NextLastAttempt: Detail since 7, "the time of the next last attempt at a sick worker";
    69 MessageSuspicion: Detail since 7, "the part of a message in a crash";
    70 WorkerFaults: Detail since 7, "the failures and crashes of a worker";
    71 WorkerQuiet: Detail since 7, "the test of a worker without messages";
    72 RunHasHandled: Detail since 7, "whether a run has handled a message";
    73 DeliveryIsNodeCheck: Detail since 7, "a delivery that only tests its node";
    74 FreeRestarts: Detail since 7, "the restarts that no budget paid for";

    // Logs: 80 to 99.
    80 LogCallOptions: Detail since 4, "the options of a client's request for logs";
    81 LogPeerOptions: Detail since 4, "the options of a node's request for logs";
    82 LogLinePath: Detail since 4, "the child that wrote a log line";
    83 LogLineContinues: Detail since 4, "log lines in several parts";
    84 LogLinePosition: Detail since 4, "the position of a log line";
    85 RedirectStderr: Demand since 4, "the spec key redirect_stderr";

    // Health checks and notifications: 100 to 119.
    100 ReadyNetwork: Demand since 5, "the spec keys ready.http and ready.tcp";
    101 AliveKey: Demand since 5, "the spec key alive";
    102 PortKey: Demand since 5, "the spec key port";
    103 ReloadSignal: Demand since 5, "the spec key reload_signal";
    104 RunFailing: Detail since 5, "the failing liveness check of a run";
    105 PoolRecovering: Detail since 5, "the unhealthy workers of a pool";
    106 RowLive: Detail since 5, "the status and resource usage of a child";

    // Limits, users and secrets: 120 to 139.
    120 LimitKeys: Demand since 5, "a resource limit";
    121 RunAsKeys: Demand since 5, "the spec keys user and group";
    122 UmaskKey: Demand since 5, "the spec key umask";
    123 EnvFiles: Demand since 5, "a variable from a file";
    124 BuildEnforces: Detail since 5, "the limits that a node announces";
    125 KnownEnforces: Detail since 5, "the limits that the leader records for a node";
    126 NodeEnforces: Detail since 5, "the limits that a node can enforce";
    127 RowEnforces: Detail since 5, "the limits that a node shows";
    128 ExitLimit: Detail since 5, "the limit that a run reached";

    // Rolling updates, dependencies and isolation: 140 to 179.
    140 UpdateKey: Demand since 5, "the spec key update";
    141 AfterKey: Demand since 5, "the spec key after";
    142 WhenSpentKey: Demand since 5, "the spec key when_spent";
    143 RunGate: Detail since 5, "whether a run waits for a dependency";
    144 DifferencePace: Detail since 5, "the pace of a change";
    145 SettledUpdating: Detail since 5, "whether a rolling update is in progress";
    146 SettledStuck: Detail since 5, "a halted update or a failed child";
    147 SettledReverted: Detail since 5, "the reason for an automatic revert";
    148 ExplainedUpdate: Detail since 5, "the progress of a rolling update";

    // Files, and children that take nodes down: 180 to 189.
    180 Files: Demand since 5, "the spec key files";
    181 MaxNodeLosses: Demand since 5, "the spec key max_node_losses";
    182 FatalRuns: Detail since 5, "the evidence that a child takes nodes down";
    183 WatchedLosses: Detail since 5, "the recent node losses and their suspects";

    // Backups and upgrades: 190 to 199.
    190 TreeRestore: Detail since 7, "the times of a restore of one tree";

    // Cluster ids: 310 to 329.
    310 StateClusterId: Detail since 7, "the id that the state gives its cluster";

    // Tokens and the HTTP API: 200 to 219.
    200 WriteAuthor: Detail since 5, "the author of a change";
    201 EventAuthor: Detail since 5, "the author of a stored event";
    202 EventRowAuthor: Detail since 5, "the author of an event";
    203 EventIsRoutine: Detail since 7, "whether an event belongs to a routine request";
    204 MemberOperator: Detail since 7, "who has stopped or restarted a member";
    205 EventValues: Detail since 7, "the values of a stored event";
    206 Revocations: Detail since 7, "the revoked certificates";

    // Children on demand: 250 to 269.
    250 OnDemandKeys: Demand since 5, "a template or a task";
    251 MaxChildren: Detail since 5, "the size limit of a template";
    252 LogNode: Detail since 5, "the node whose logs are asked for";
    253 SettledTemplate: Detail since 5, "whether a template takes children";

    // The web page: 220 to 229.

    // Ports and services: 230 to 249.
    230 PortsKey: Demand since 5, "the spec key ports";
    231 ServiceKey: Demand since 5, "the spec key service";
    232 CheckedPort: Demand since 5, "a check of a named port";
    233 RowUnserved: Detail since 5, "the service addresses that a node cannot serve";

    // Scheduled messages: 270 to 289.
    270 ScheduleKey: Demand since 5, "the spec key mailbox.schedule";
    271 SentDue: Detail since 5, "the time for which messages were scheduled";
    272 ScheduledDuplicates: Detail since 5, "the scheduled messages that were sent again";
    273 RowScheduled: Detail since 5, "the number of scheduled messages";
    274 RowSchedules: Detail since 5, "the cron schedules of a mailbox";
    275 MessageDue: Detail since 5, "the time for which a message is scheduled";
    276 PlanFailedAt: Detail since 6, "the time at which a schedule could not be planned";

    // Children during an outage: 290 to 309.
    290 ContinueKey: Demand since 7, "on_disconnect = \"continue\"";
    291 StopAfterKey: Demand since 7, "the spec key on_disconnect.stop_after";
    292 LocalRestarts: Detail since 7, "how a node restarts a child while it is cut off";
    293 RunOutage: Detail since 7, "what an outage means for a run";
    294 PendingCopy: Detail since 7, "the copy of a waiting child that may still run";
    295 SessionSilence: Detail since 7, "how long a session was silent when its lease ended";

    // Jobs: 330 to 359.
    330 JobKeys: Demand since 7, "a child with job or cron";
    331 JobProgress: Detail since 7, "the runs of a job";
    332 JobSchedule: Detail since 7, "whether a schedule belongs to a job";
    333 PassedJobs: Detail since 7, "the jobs that a child no longer waits for";

    // The numbers 380 to 399 are for fields about the clients of services, the options of health checks, and the input
    // and output of tasks.
    380 AllowKey: Demand since 7, "the spec key service.allow";
    381 ProxyProtocolKey: Demand since 7, "the spec key service.proxy_protocol";
    382 CheckOptionKeys: Demand since 7, "the spec keys headers, ready.timeout and ready.every";
    383 RunUnready: Detail since 7, "the failing readiness check of a run that was ready";
    384 AttachedTask: Demand since 7, "passing on the input and output of a task";

    // Keys, state and follow-ups: 400 to 419.
    402 HoldFailedKeys: Demand since 7, "the spec key mailbox.hold_failed_keys";
    403 SendsToKey: Demand since 7, "the spec key sends_to";
    404 StoredKey: Detail since 7, "the key of a stored message";
    405 StoredExpiry: Detail since 7, "the expiry of a stored message";
    406 LetterState: Detail since 7, "the state that a dead letter met";
    407 LetterHoldsKey: Detail since 7, "whether a dead letter holds its key";
    408 OverfullTargets: Detail since 7, "the overfull mailboxes for which a mailbox pauses";

    // Deploying: 420 to 449.
    420 ExtraWorkers: Demand since 7, "the spec key update.extra";
    421 EveryNode: Demand since 7, "count = \"every_node\"";
    422 VariableFiles: Demand since 7, "the spec key env_file";
    423 Packages: Demand since 7, "sending large files, whole folders or archives";
    424 ReloadedFiles: Demand since 7, "the spec key files.reload";
    425 DownloadHeaders: Demand since 7, "the spec key files.headers";
    426 ImageKey: Demand since 7, "the spec key image";
    427 RunsImages: Detail since 7, "whether a node can run images";
    428 RunPlan: Detail since 7, "the planned stop of a run";
    429 SpareWorker: Detail since 7, "whether a worker is a spare one";
    430 PoolRest: Detail since 7, "the time until which a pool waits between two turns";
    431 ReplacedRun: Detail since 7, "the old run that an update waits for";
    432 UnreadyRuns: Detail since 7, "the new runs that never became ready";
    433 ExcusedDependencies: Detail since 7, "the dependencies that an old version does not wait for";

    // Half-broken nodes: 450 to 469.
    450 NodePenalty: Detail since 8, "why a node is avoided";
    451 PendingVerdict: Detail since 8, "the verdict on a node loss";
    452 WasRestored: Detail since 8, "whether a cluster was restored from a backup";
    453 WatchedLease: Detail since 8, "the lease by which node losses are judged";

    // Full disks, problems and old logs: 470 to 489.
    470 TroublePath: Detail since 8, "the child that has caused a trouble";
    471 ReportedFiller: Detail since 8, "the child that a node blames for its full disk";
    472 DiskFiller: Detail since 8, "the child that has filled the disk of a node";
    473 LogSizeKey: Demand since 8, "the spec key log_size";
    474 ReadsProblemsKey: Demand since 8, "the spec key reads_problems";
    475 LogUntil: Detail since 8, "the time of the last log line that is asked for";
    476 LogHidesTasks: Detail since 8, "whether the logs of tasks are left out";
    477 EventIsCrash: Detail since 8, "whether an event reports a crash";

    // Crashes, ids and the capacity of mailboxes: 490 to 499.
    490 MaxCrashesKey: Demand since 8, "edition 2 or the spec key mailbox.max_crashes";
    491 MessageCrashes: Detail since 8, "the crashes of a message";
    492 EndedKey: Detail since 8, "the key of a message that is done";
    493 LettersKey: Demand since 8, "selecting dead letters by their key";
    494 MailCapacity: Detail since 8, "the capacity of all mailboxes";
    495 WorkerReadyWithin: Demand since 8, "the spec key ready.within without a check";

    // The delivery window: 650 to 669.
    650 CommitTime: Detail since 8, "the time that a commit takes";
    651 PaceCommitTime: Detail since 8, "the time of a commit in the pace of a worker";

    // Children that stay on a node: 570 to 579.
    570 PlaceStayKey: Demand since 8, "the spec key place.stay";
    571 PlaceNodeKey: Demand since 8, "the spec key place.node";
    572 FolderMarker: Demand since 8, "the marker in the folder of a child";
    573 ChildHome: Detail since 8, "the node on which a child stays";

    // Missed times and reverts of jobs: 500 to 519.
    500 DroppedStart: Detail since 8, "the order not to start the run of a job";
    501 JobStart: Detail since 8, "whether the run of a job may be dropped";
    502 JobExcuse: Detail since 8, "whether a job may fail after a revert";
    503 SucceededJobs: Detail since 8, "the jobs that have succeeded for a spec";
    504 MissedAt: Detail since 8, "the time at which a waiting run is missed";
    505 PausedSchedule: Detail since 8, "whether the schedule of a job is paused";
    506 LaterMissedTimes: Detail since 8, "the further times that a schedule has missed";
    507 FirstJobTime: Detail since 8, "the first time of a cron job";

    // Tokens and certificates: 520 to 529.
    520 TokenCreator: Detail since 8, "the creator of a token";
    521 RevokedNodes: Detail since 8, "the revoked certificates of nodes";

    // Containers and commands: 540 to 569.
    540 ArgsKey: Demand since 8, "the spec key args";
    541 OwnMount: Demand since 8, "a mount from the child's own folder";
    542 ImageSigterm: Demand since 8, "replacing the stop signal of an image with SIGTERM";
    543 SamePortKey: Demand since 8, "the spec key same_port";
    544 ExpandEnvKey: Demand since 8, "the spec key expand_env";
    545 ExecTask: Demand since 8, "running a command like a child";

    // Recovery and edition 3: 900 to 919.
    900 RecoverKey: Demand since 9, "edition 3 or the spec key recover";
    901 NoUpdateKey: Demand since 9, "update = false below a supervisor with the key update";
    902 MemberDowntime: Detail since 9, "the recovery of a failed member";

    // Restarted nodes: 920 to 929.
    920 SessionSurroundings: Detail since 9, "what has changed around a restarted node";

    // The data of children that are gone: 940 to 949.
    940 ReturnedChild: Detail since 9, "whether a child has returned to its folder";
    941 LeftData: Detail since 9, "the data that a change leaves behind";
    942 MarkedFolder: Detail since 9, "whether a folder holds the data of a child that stays";

    // Archives: 670 to 689.
    670 NewArchives: Detail since 8, "whether the archives of a process are new";

    // Large clusters: 620 to 649.
    620 SessionLease: Detail since 8, "the lease of a session";
    621 GrownLease: Detail since 8, "the lease for the size of the cluster";
    622 LateNode: Detail since 8, "whether the beats of a node are late";
    623 BookedStarts: Detail since 8, "the starts of lost children on a node";

    // Troubles: 930 to 939.
    930 TroubleExpiry: Detail since 9, "when the certificate of a node expires";

    // Planned work: 960 to 969.
    960 CarriedConnections: Detail since 9, "the open connections that pass through a node";

    // Images and programs from other tools: 970 to 979.
    970 ImageOrigin: Demand since 9, "an image from a registry";
    971 StopGroupKey: Demand since 9, "stop_group = false";
    972 NodeArchitecture: Detail since 9, "the architecture of a node";
    973 AcceptClientErrors: Demand since 9, "the key ready.accept_4xx";

    // Good specs: 980 to 989.
    980 SpecWatch: Detail since 9, "whether a spec has worked";

    // Health: 990 to 999.
    990 RepairedAt: Detail since 9, "the time of a member's last repair";

    // Failing messages: 1010 to 1019.
    1010 FailureSeries: Detail since 9, "what the failures of a worker slow down";
    1011 FailedInARow: Detail since 9, "the messages that have failed since the last success";
    1012 RequestedDelay: Detail since 9, "whether a handler has requested the delay of a message";
    1013 WorkerDoubts: Detail since 9, "the new messages that a worker has not handled";
    1014 AwaitsNewVersion: Detail since 9, "whether a new version will end the retry delays";

    // Results, cancelling and notices: 1020 to 1039.
    1020 KeepResultsKey: Demand since 9, "the key mailbox.keep_results";
    1021 OnDeadLetterKey: Demand since 9, "the key mailbox.on_dead_letter";
    1022 FilterLastError: Demand since 9, "selecting messages by their last error";
    1023 LettersLastError: Demand since 9, "selecting dead letters by their last error";
    1024 StoredSender: Detail since 9, "the sender of a message";
    1025 MessageCancelled: Detail since 9, "whether a running message was cancelled";
    1026 SessionCancels: Detail since 9, "the number of a node's deliveries that were cancelled";
    1027 EndedSender: Detail since 9, "the sender of a message that is done";

    // Health checks: 1150 to 1159.
    1150 ReadyStatus: Detail since 10, "the HTTP status of a readiness check";
    1151 AwaitsFiles: Detail since 10, "whether a run still lacks its new files";
    1152 RecheckResult: Detail since 10, "the result of a repeated readiness check";
    1153 SettingsHash: Detail since 10, "the hash of the settings that a run has got";

    // The node socket: 1140 to 1149.
    1140 PaddedListener: Detail since 10, "the second listener of a node socket with a short name";

    // Hangs: 1040 to 1049.
    1040 ReportedHangs: Detail since 10, "the errors of the handlers that have hung";

    // Edition 4: 1080 to 1099.
    1080 UnlimitedRetries: Demand since 10, "edition 4 or retries = \"unlimited\"";
    1081 ResumeKey: Demand since 10, "edition 4 or the spec key update.resume";
    1082 OneStartKey: Demand since 10, "edition 4 or the spec key recover.one_start";
    1083 KilledByOperator: Detail since 10, "whether an operator has killed a run";
    1084 EarlierTries: Detail since 10, "the tries that no longer lengthen a pause";
    1085 WasDown: Detail since 10, "whether an outdated process was down when its update began";
    1086 OpenRelapse: Detail since 10, "whether a relapse may still be forgiven";

    // Unique messages: 1120 to 1139.
    1120 SendsUnique: Demand since 10, "sending a unique message";
    1121 StoredUnique: Detail since 10, "whether a message is unique";
    1122 ScheduledMessageKey: Demand since 10, "the key of a schedule";
    1123 ScheduleUnique: Demand since 10, "a schedule with unique";

    // Planned stops: 1100 to 1119.
    1100 FinishWithinKey: Demand since 10, "edition 4 or the key mailbox.finish_within";
    1101 RunFinishing: Detail since 10, "the time in which a worker may finish its messages";
    1102 AwaitsMessages: Detail since 10, "whether a planned stop waits for a message";
    1103 StopsWorkersFirst: Detail since 10, "whether the stop of a supervisor begins with its workers";

    // Confinement: 1160 to 1179.
    1160 ConfineKey: Demand since 10, "edition 4 or the key confine";
    1161 CanConfine: Detail since 10, "whether a node can confine children";
    1162 NodeConfines: Detail since 10, "how a node confines children";
    1163 HiddenFromRun: Detail since 10, "the paths that are hidden from a run";
    1164 RunTemporaryFolder: Detail since 10, "the temporary folder of a run";
    1165 GuardConfines: Detail since 10, "whether a guard can confine children";

    // Sleep and rates: 1180 to 1199.
    1180 SleepKey: Demand since 10, "the key sleep";
    1181 RateKey: Demand since 10, "the key mailbox.rate";
    1182 IdleSince: Detail since 10, "the time since which a worker has held no message";
    1183 WasWoken: Detail since 10, "whether a worker was woken from its sleep";
    1184 RateTurns: Detail since 10, "the last delivery under a rate";
    1185 AsleepWorkers: Detail since 10, "the number of sleeping workers";

    // Problems: 1050 to 1059.
    1050 ProblemAffects: Detail since 10, "the subjects that a problem affects";

    // Messages in an outage: 1060 to 1079.
    1060 CrashedAt: Detail since 10, "the time at which a message last crashed or hung";
    1061 WorkedAt: Detail since 10, "the time at which a run last became ready or succeeded";
    1062 CrashRation: Detail since 10, "the interval between the last attempts of messages that have crashed";
    1063 FailingSince: Detail since 10, "the time of a worker's first failure since its last success";

    // A child's files: 1200 to 1219.
    1200 ReadOnlyFolder: Demand since 11, "a read-only folder";
    1201 ScratchKey: Demand since 11, "the spec key scratch";
    1202 OldGuard: Detail since 11, "whether the guard of a node cannot make a folder read-only";
    1203 RunFolderAccess: Detail since 11, "the parts of its folder that a run may write to";
    1204 GuardLimitsFolders: Detail since 11, "whether a guard can make a folder read-only";
    1205 KeptFiles: Detail since 11, "the changed files that a child has kept instead of the sent ones";
    1206 ContainerFolderAccess: Detail since 11, "the parts of its folder that a container may write to";

    // Deploys: 1220 to 1239.
    1220 ReadyNeeds2xx: Demand since 11, "a readiness check that refuses 3xx";
    1221 AliveNeeds2xx: Demand since 11, "a liveness check that refuses 3xx";
    1222 AwaitsPorts: Demand since 11, "waiting for a fixed port";
    1223 NewFrom: Detail since 11, "the first run of a process that a deploy watches";

    // Ids and redrives: 1240 to 1259.
    1240 EndedPayload: Detail since 11, "the hash of the payload of a message that is done";
    1241 Overtaken: Detail since 11, "whether a later message of a dead letter's key has succeeded";
    1242 RedriveOutOfOrder: Detail since 11, "whether a redrive may ignore the order of a key";
    1243 RowOvertaken: Detail since 11, "whether a redrive would refuse a dead letter";

    // Updates: 1340 to 1359.
    1340 Doublings: Detail since 11, "how often the time that a new process must stay healthy has doubled";
    1341 Unexplained: Detail since 11, "the messages that count against a new worker";
    1342 LastChance: Detail since 11, "the time at which a worker that must succeed last got a new message";

    // Confinement by default: 1260 to 1279.
    1260 StrictSpec: Demand since 11, "the refusal of what would leak";
    1261 RefusesUnconfined: Detail since 11, "whether a node refuses the children that it cannot confine";
    1262 AwaitsConfinement: Demand since 11, "confinement by default";

    // Pipelines, and messages that break workers: 1380 to 1399.
    1380 StoredUpstream: Detail since 11, "whether a message is a follow-up from another mailbox";
    1381 UpstreamLoad: Detail since 11, "the follow-ups that a mailbox holds from other mailboxes";
    1382 FedMailboxes: Detail since 11, "the mailboxes that a mailbox has sent follow-ups to";
    1383 MessageBreakage: Detail since 11, "whether a message is suspected of breaking workers";
    1384 RowOfFailures: Detail since 11, "the message with which the failures of a run began";

    // Flows and tenants: 1420 to 1459.
    1420 SendsFlowOrTenant: Demand since 11, "a flow or a tenant";
    1421 JoinsMessage: Demand since 11, "joining a flow";
    1422 FilterTenant: Demand since 11, "selecting messages by their tenant";
    1423 LettersTenant: Demand since 11, "selecting dead letters by their tenant";
    1424 RowTenants: Detail since 11, "the largest tenants of a mailbox";
    1425 RowTenantCount: Detail since 11, "the number of tenants of a mailbox";
    1426 RowFlows: Detail since 11, "the number of flows that began in a mailbox";
    1427 StatusTenant: Detail since 11, "the tenant in the status of a message";
    1428 StatusFlow: Detail since 11, "the flow in the status of a message";
    1429 StoredTenant: Detail since 11, "the tenant of a message";
    1430 StoredFlow: Detail since 11, "the flow of a message";
    1431 EndedFlow: Detail since 11, "the flow of a message that is done";
    1432 FlowNumbers: Detail since 11, "the flow numbers that are in use";
    1433 MailboxFlows: Detail since 11, "the flows that began in a mailbox";
    1434 MailboxTenants: Detail since 11, "the turns among the tenants of a mailbox";
    1435 RestoredFlowNumbers: Detail since 11, "the flow numbers of a tree that is being restored";

    // The status of a message: 1460 to 1479.
    1460 StatusExpiry: Detail since 11, "the expiry in the status of a message";
    1461 StatusDelayed: Detail since 11, "whether the status of a message shows a delay";
    1462 StatusCharged: Detail since 11, "the charged attempts in the status of a message";
    1463 StatusRedrives: Detail since 11, "the redrives in the status of a message";
    1464 StatusFailuresLeftOut: Detail since 11, "the failures that the status of a message leaves out";

    // Restarts: 1480 to 1499.
    1480 StartNotBefore: Detail since 11, "the end of the backoff of a run that is prepared early";

    // Borrowed slots: 1360 to 1379.
    1360 DeclaredConcurrency: Detail since 11, "the number of messages that a worker handles at once";
    1361 WorkerRecall: Detail since 11, "the child for which a worker gives its slots back";
    1362 NextRecall: Detail since 11, "the time at which another worker may have to give its slots back";
    1363 LacksRoom: Detail since 11, "whether more workers would wake if a node had room";

    // Closed ports: 1320 to 1339.
    1320 ClosedPorts: Demand since 11, "closed ports of containers";
    1321 PortsProblem: Detail since 11, "why a node cannot close the ports of containers";
    1322 ContainerClosesPorts: Detail since 11, "whether the ports of a container are closed";

    // Agents and revocations: 1300 to 1319.
    1300 VoterEndpoints: Detail since 11, "the voters to which an agent sends a client";
    1301 RevokedTokens: Detail since 11, "the revoked tokens that have not expired";
}
