//! Every gRPC method, tried by every caller.

use std::collections::BTreeSet;

use wire::Role;

use super::{
    callers::{
        ANY_NODE, ANY_NODE_OR_ANONYMOUS, Caller, Callers, JOB_RUNNERS, Mismatches, NOBODY,
        OPERATORS, READERS, SESSION_HOLDERS, WRITERS,
    },
    cluster::BLOCK_SERVERS,
    grpc::{self, Message},
};

const LOCKS: &str = "plumeria.lockservice.v1.LockService";
const REGISTRY: &str = "plumeria.lockservice.v1.Registry";
const PEERS: &str = "plumeria.replica.Peers";
const MAP: &str = "plumeria.blockstore.Map";
const ENROLLMENT: &str = "plumeria.nodes.Enrollment";
const MONITOR: &str = "plumeria.monitor.Monitor";
const QUOTAS: &str = "plumeria.monitor.Quotas";
const WORKERS: &str = "plumeria.mapreduce.Workers";

/// A service, a method, a request, and the callers that must be served. A request need not be
/// valid: any reply of the service except a denial counts as served. After a space, the method
/// names a variant of the request.
type Row = (&'static str, &'static str, Message, &'static str);

fn empty() -> Message {
    Message::default()
}

fn lock_rows(own: u64, foreign: u64) -> Vec<Row> {
    let session = |id| Message::number(1, id);
    let start_relay = |id| Message::number(1, 1).and(Message::number(3, id));
    let recovered_by = |id| session(5).and(Message::number(2, id));
    // With an invalid kind of lock, only the access checks can deny this, and not the lock table.
    let transfer =
        |from, to| session(from).and(Message::number(2, to)).and(Message::number(3, 256));
    let group_command = |field| Message::nested(1, Message::nested(field, empty()));
    let (move_group, end_sessions) = (group_command(2), group_command(4));
    vec![
        (REGISTRY, "Change", session(own), SESSION_HOLDERS),
        (REGISTRY, "Change foreign", session(foreign), NOBODY),
        (REGISTRY, "Read", empty(), ANY_NODE),
        (REGISTRY, "Sync", empty(), ANY_NODE),
        (REGISTRY, "Watch", empty(), ANY_NODE),
        (LOCKS, "OpenSession", empty(), SESSION_HOLDERS),
        (LOCKS, "Request", session(own), READERS),
        (LOCKS, "Request foreign", session(foreign), NOBODY),
        (LOCKS, "Relay", start_relay(own), READERS),
        (LOCKS, "Relay foreign", start_relay(foreign), NOBODY),
        (LOCKS, "Listen", session(own), SESSION_HOLDERS),
        (LOCKS, "Listen foreign", session(foreign), NOBODY),
        (LOCKS, "Renew", session(own), SESSION_HOLDERS),
        (LOCKS, "Renew foreign", session(foreign), NOBODY),
        (LOCKS, "RetainSession", session(own), READERS),
        (LOCKS, "RetainSession foreign", session(foreign), NOBODY),
        (LOCKS, "ResumeSession", session(own), READERS),
        (LOCKS, "ResumeSession foreign", session(foreign), NOBODY),
        (LOCKS, "FindSilentBlockers", session(own), READERS),
        (LOCKS, "FindSilentBlockers foreign", session(foreign), NOBODY),
        (LOCKS, "ExpireSilent", session(foreign), WRITERS),
        (LOCKS, "TransferLocks", transfer(own, own), READERS),
        (LOCKS, "TransferLocks from", transfer(foreign, own), NOBODY),
        (LOCKS, "TransferLocks to", transfer(own, foreign), NOBODY),
        (LOCKS, "TellRecovered", recovered_by(own), WRITERS),
        (LOCKS, "TellRecovered foreign", recovered_by(foreign), NOBODY),
        (LOCKS, "ReportCrash", session(own), READERS),
        (LOCKS, "ReportCrash foreign", session(foreign), NOBODY),
        (LOCKS, "CloseSession", session(own), SESSION_HOLDERS),
        (LOCKS, "CloseSession foreign", session(foreign), NOBODY),
        (LOCKS, "ListSessions", Message::number(1, 9), ANY_NODE),
        (LOCKS, "ListLocks", empty(), ANY_NODE),
        (LOCKS, "ListGroups", empty(), ANY_NODE),
        (LOCKS, "ListLoad", empty(), ANY_NODE),
        (LOCKS, "TellEstate", session(foreign), WRITERS),
        (LOCKS, "Direct move", move_group, OPERATORS),
        (LOCKS, "Direct ended", end_sessions, "coordinator"),
        (LOCKS, "Export", empty(), "coordinator"),
        (LOCKS, "Accuse", session(foreign), "coordinator"),
    ]
}

fn map_rows(own: u64, foreign: u64) -> Vec<Row> {
    let server = |field, id| Message::nested(field, Message::number(1, id));
    let checked = |field, id| Message::nested(11, server(field, id));
    let loss = |request| Message::nested(50, request);
    let reserve = |session| Message::nested(10, Message::number(1, session));
    let snapshot = |session, what| Message::nested(15, Message::number(2, session).and(what));
    // Without a name, no snapshot is taken.
    let (manual, scheduled) =
        (Message::nested(3, empty()), Message::nested(3, Message::number(2, 0)));
    let [member, other] = BLOCK_SERVERS;
    vec![
        (MAP, "Call confirm", server(5, member), "block"),
        (MAP, "Call notice", server(16, member), "block"),
        (MAP, "Call notice foreign", server(16, other), NOBODY),
        (MAP, "Call check_disk", server(40, member), "block"),
        (MAP, "Call check_disk foreign", server(40, other), NOBODY),
        (MAP, "Call replace_disk foreign", Message::number(41, other), OPERATORS),
        (MAP, "Call configure", Message::nested(70, empty()), OPERATORS),
        (MAP, "Call report_usage", server(71, member), "block"),
        (MAP, "Call report_usage foreign", server(71, other), NOBODY),
        (MAP, "Call report_machine foreign", server(72, 999), NOBODY),
        (MAP, "Call check_adoption", server(73, member), OPERATORS),
        (MAP, "Call chart", Message::nested(6, empty()), ANY_NODE),
        (MAP, "Call fence", Message::number(7, 5), OPERATORS),
        (MAP, "Call loss report", loss(Message::nested(1, Message::number(1, 5))), OPERATORS),
        (MAP, "Call loss acknowledge", loss(Message::number(3, 5)), OPERATORS),
        (MAP, "Call servers", Message::nested(8, empty()), ANY_NODE),
        (MAP, "Call change", Message::nested(9, empty()), OPERATORS),
        (MAP, "Call reserve", reserve(own), WRITERS),
        (MAP, "Call reserve foreign", reserve(foreign), NOBODY),
        (MAP, "Call checked register", checked(2, member), "block"),
        (MAP, "Call checked foreign register", checked(2, other), NOBODY),
        (MAP, "Call checked heartbeat", checked(3, member), "block"),
        (MAP, "Call checked foreign heartbeat", checked(3, other), NOBODY),
        (MAP, "Call checked news", checked(4, member), "block"),
        (MAP, "Call status", Message::nested(12, empty()), ANY_NODE),
        (MAP, "Call mark_formatted", Message::nested(13, empty()), WRITERS),
        (MAP, "Call catalog", Message::nested(14, empty()), ANY_NODE),
        (MAP, "Call follow", Message::nested(17, Message::number(1, 1)), READERS),
        (MAP, "Call replicas", Message::nested(60, Message::number(1, 1)), READERS),
        (MAP, "Call snapshot begin", snapshot(own, manual), "admin"),
        (MAP, "Call snapshot scheduled", snapshot(own, scheduled.clone()), WRITERS),
        (MAP, "Call snapshot scheduled foreign", snapshot(foreign, scheduled), NOBODY),
        (MAP, "Call snapshot complete", snapshot(own, Message::number(4, 9)), WRITERS),
        (MAP, "Call snapshot abort foreign", snapshot(foreign, Message::number(5, 1)), NOBODY),
        (MAP, "Call snapshot delete", snapshot(own, Message::number(6, 9)), OPERATORS),
        (MAP, "Call snapshot revert", snapshot(own, Message::nested(7, empty())), "admin"),
        (MAP, "Call snapshot schedule", snapshot(own, Message::nested(8, empty())), OPERATORS),
    ]
}

fn rows(own: u64, foreign: u64) -> Vec<Row> {
    let without_contents = [
        (PEERS, "Deliver", "coordinator"),
        (PEERS, "Look", ANY_NODE),
        (PEERS, "Order", OPERATORS),
        (MONITOR, "Report", ANY_NODE),
        (QUOTAS, "List", "admin monitor"),
        (ENROLLMENT, "Join", ANY_NODE_OR_ANONYMOUS),
        (ENROLLMENT, "Renew", ANY_NODE_OR_ANONYMOUS),
        (ENROLLMENT, "Poll", ANY_NODE_OR_ANONYMOUS),
        (ENROLLMENT, "Admit", "coordinator block other-block"),
        (ENROLLMENT, "Backup", NOBODY),
        (ENROLLMENT, "AccessKeys", NOBODY),
        (ENROLLMENT, "PrepareCa", "admin"),
        (ENROLLMENT, "FetchCaKey", "coordinator"),
        (ENROLLMENT, "AddDisk", "coordinator block other-block"),
        (ENROLLMENT, "UpdateMachine", "coordinator block other-block worker"),
        (WORKERS, "Hello", "admin worker jobs monitor"),
        (WORKERS, "Jobs", "admin worker jobs monitor"),
        (WORKERS, "Map", JOB_RUNNERS),
        (WORKERS, "Reduce", JOB_RUNNERS),
        (WORKERS, "Feed", JOB_RUNNERS),
        (WORKERS, "Ping", JOB_RUNNERS),
        (WORKERS, "Cancel", JOB_RUNNERS),
        (WORKERS, "End", JOB_RUNNERS),
        (WORKERS, "Kill", JOB_RUNNERS),
        (WORKERS, "Logs", JOB_RUNNERS),
        (WORKERS, "Fetch", "worker"),
    ];
    let simple = without_contents.map(|(service, method, who)| (service, method, empty(), who));
    simple.into_iter().chain(map_rows(own, foreign)).chain(lock_rows(own, foreign)).collect()
}

/// The method of a row, without the variant.
fn path(service: &str, method: &str) -> String {
    format!("{service}/{}", method.split(' ').next().unwrap())
}

#[test]
fn every_rpc_has_a_row() {
    let rows = rows(1, 2);
    let methods: BTreeSet<String> = rows.iter().map(|row| path(row.0, row.1)).collect();
    assert_eq!(methods, grpc::declared_methods());
    let map_rows = rows.iter().filter(|row| row.0 == MAP);
    let requests: BTreeSet<String> =
        map_rows.map(|row| row.1.split(' ').nth(1).unwrap().to_owned()).collect();
    assert_eq!(requests, grpc::declared_map_requests());
}

pub(super) async fn check(callers: &Callers) {
    let mut mismatches = Mismatches::default();
    for caller in &callers.all {
        try_rows(callers, caller, &mut mismatches).await;
    }
    mismatches.assert_none();
}

/// Tries each row under every identity that the caller can claim, until one is served.
async fn try_rows(callers: &Callers, caller: &Caller, mismatches: &mut Mismatches) {
    let connect = |address, role| {
        move |me: &wire::Identity| wire::channel_to(&caller.world, *me, address, role)
    };
    let servers = [(&callers.coordinator, Role::Coordinator), (&callers.worker, Role::Worker)];
    let open: [Vec<wire::Channel>; 2] = servers
        .map(|(address, role)| caller.identities.iter().map(connect(address, role)).collect());
    for (service, method, message, allowed) in rows(caller.session.0, callers.foreign_session.0) {
        let mut outcome = Err(String::new());
        let server = usize::from(service == WORKERS);
        let (address, role) = servers[server];
        for channel in &caller.for_next_row(&open[server], connect(address, role)) {
            if outcome.is_err() {
                outcome =
                    grpc::call(caller, channel, &path(service, method), message.clone()).await;
            }
        }
        mismatches.record(&format!("{service}/{method}"), allowed, caller.name, outcome);
    }
}
