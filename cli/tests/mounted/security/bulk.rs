//! Every request to a block server, tried by every caller.

use std::collections::BTreeSet;

use blockstore::{
    Fence, PAGE,
    ids::{BlockId, ChainVersion, Group, Order, Sequence, Volume},
    protocol::{
        bulk::{Remote, decode_request, encode_request},
        message::{BlockContent, Change, Discard, Freshness, Ticket, Write, Writer, page_sums},
        request::{Reply, Request},
        service::Service as _,
    },
    scrub,
};
use bytes::Bytes;
use wire::bulk::{Client, Message};

use super::{
    callers::{
        ANY_NODE, Caller, Callers, Mismatches, NOBODY, OPERATORS, Outcome, READERS, WRITERS,
        classify, contains,
    },
    cluster::BLOCK_SERVERS,
    grpc::Message as Proto,
};
use blockstore::protocol::{
    mutation::Mutation, request::MemberRequest, request::OrderedMutation, request::Read,
};

/// A volume that no file system uses.
const VOLUME: Volume = Volume(77);

/// The offset that only the caller with `session` writes to.
fn offset_of(session: u64) -> u64 {
    session % 1000 * PAGE
}

fn read(group: Group, chain: ChainVersion, offset: u64) -> Request {
    let (volume, length, freshness) = (VOLUME, PAGE as u32, Freshness::Strong);
    Request::Read(Read { group, chain, volume, offset, length, freshness })
}

/// A name, a request, and the callers that must be served. The replication requests are invalid or
/// have no effect on a chain that is in sync.
fn rows(
    (group, chain): (Group, ChainVersion),
    own: u64,
    foreign: u64,
) -> Vec<(&'static str, Request, &'static str)> {
    let (volume, offset) = (VOLUME, offset_of(own));
    let ticket = |session, sequence| Ticket {
        writer: Writer { session: Fence(session), client: 1 },
        sequence: Sequence(sequence),
        floor: Sequence(1),
    };
    let mutate = |ticket, change: &Change| Request::Mutate {
        group,
        chain,
        ticket,
        mutation: Mutation::Data(change.clone()),
    };
    let body = Bytes::from(vec![1; PAGE as usize]);
    let sums = page_sums(offset, &body);
    let write =
        Change::Write(Write { volume, offset, durable: false, condition: None, sums, body });
    let discard = Change::Discard(Discard { volume, offset, length: PAGE });
    let (block, change) = (BlockId { volume, block: 0 }, Change::Discard(Discard::default()));
    let forward = Request::Forward(
        group,
        OrderedMutation {
            chain,
            order: Order(0),
            ticket: ticket(own, 9),
            mutation: Mutation::Data(change),
        },
    );
    let content = BlockContent::default();
    vec![
        ("status", Request::Status, ANY_NODE),
        ("read", read(group, chain, 0), "admin worker mount mount-ro jobs block"),
        ("discard", mutate(ticket(own, 1), &discard), WRITERS),
        ("write", mutate(ticket(own, 2), &write), WRITERS),
        ("foreign discard", mutate(ticket(foreign, 3), &discard), NOBODY),
        ("foreign write", mutate(ticket(foreign, 4), &write), NOBODY),
        ("write without an owner", mutate(ticket(6, 1), &write), NOBODY),
        (
            "flush",
            Request::Member(MemberRequest::Flush { groups: vec![(group, chain)] }),
            "admin worker mount jobs block other-block",
        ),
        ("forward", forward, "block"),
        ("applied", Request::Applied { group, chain }, "block"),
        (
            "list",
            Request::Member(MemberRequest::List { group, chain, chunks: None, after: None }),
            "block",
        ),
        ("fetch", Request::Member(MemberRequest::Fetch { group, chain, block }), "block"),
        (
            "install",
            Request::Member(MemberRequest::Install { group, chain, block, content }),
            "block",
        ),
        (
            "serve",
            Request::Member(MemberRequest::Serve { group, chain, seen: Vec::new() }),
            "block",
        ),
    ]
}

/// The same for the requests that later versions added.
fn extended_rows(
    (group, chain): (Group, ChainVersion),
    own: u64,
    foreign: u64,
) -> Vec<(&'static str, Message, &'static str)> {
    let of_chain = |field| {
        Proto::nested(field, Proto::number(1, group.0.into()).and(Proto::number(2, chain.0)))
    };
    let journal = |session, op| {
        Proto::nested(4, Proto::number(1, VOLUME.0).and(Proto::number(2, session)).and(op))
    };
    let open = || Proto::nested(4, Proto::default());
    let batch = Proto::nested(1, Proto::nested(2, Proto::number(1, 1)));
    let read = Proto::nested(7, Proto::number(2, BLOCK_SERVERS[0]));
    let rows = [
        ("digests", of_chain(1), "block"),
        ("list chunks", of_chain(2), "block"),
        ("list changes", Proto::nested(70, Proto::number(4, VOLUME.0)), READERS),
        ("ping", Proto::number(3, 1), "block other-block"),
        ("open journal", journal(own, open()), WRITERS),
        ("open foreign journal", journal(foreign, open()), NOBODY),
        ("append", journal(own, Proto::nested(5, batch.clone())), WRITERS),
        ("foreign append", journal(foreign, Proto::nested(5, batch)), NOBODY),
        ("foreign release", journal(foreign, Proto::number(6, 1)), NOBODY),
        ("read journal", journal(foreign, read), "block"),
        ("seal", journal(foreign, Proto::number(8, 0)), WRITERS),
        ("remove journal", journal(own, Proto::number(9, 1)), WRITERS),
        ("remove foreign journal", journal(foreign, Proto::number(9, 1)), NOBODY),
    ];
    let timeout = Bytes::copy_from_slice(&30_000_u32.to_le_bytes());
    let row = |(name, body, allowed): (_, Proto, _)| {
        (name, Message::new(11, timeout.clone(), Bytes::from(body.0)), allowed)
    };
    rows.into_iter().map(row).collect()
}

#[test]
fn every_bulk_request_has_a_row() {
    let rows = rows((Group(0), ChainVersion(1)), 1, 2);
    let covered: BTreeSet<u16> = rows.iter().map(|row| encode_request(&row.1).0).collect();
    // Every request has a valid encoding that consists of zeros.
    let exists = |kind: &u16| {
        (0..=256).any(|length| decode_request(*kind, &[0; 256][..length], Bytes::new()).is_ok())
    };
    assert_eq!(covered, (0..=255).filter(exists).collect::<BTreeSet<u16>>());
}

pub(super) async fn send(caller: &Caller, client: &Client, request: &Request) -> Outcome {
    let (kind, header, body) = encode_request(request);
    let head = [&30_000_u32.to_le_bytes()[..], &header[..]].concat().into();
    match client.call(Message { kind, head, body }, caller.deadline()).await {
        Ok(_) => Ok(()),
        Err(error) => classify(caller, &error),
    }
}

pub(super) async fn check_table(callers: &Callers) {
    let chain = callers.view.chain(callers.view.group_of(VOLUME, 0)).unwrap();
    let (head, version) = (&chain.members[0].address, (chain.group, chain.version));
    let mut mismatches = Mismatches::default();
    for caller in &callers.all {
        let connect = |me: &wire::Identity| Client::new(&caller.world, *me, head.clone());
        let clients: Vec<Client> = caller.identities.iter().map(connect).collect();
        let clients = || caller.for_next_row(&clients, connect);
        for (name, request, allowed) in rows(version, caller.session.0, callers.foreign_session.0) {
            let mut outcome = Err(String::new());
            for client in &clients() {
                if outcome.is_err() {
                    outcome = send(caller, client, &request).await;
                }
            }
            mismatches.record(name, allowed, caller.name, outcome);
        }
        for (name, request, allowed) in [
            ("report", Message::new(monitor::rpc::BULK_KIND, Bytes::new(), Bytes::new()), ANY_NODE),
            (
                "volume usage",
                Message::new(blockstore::volume_usage::KIND, Bytes::new(), Bytes::new()),
                ANY_NODE,
            ),
            ("scrub status", scrub::rpc::request(scrub::Command::Status), ANY_NODE),
            ("start scrub", scrub::rpc::request(scrub::Command::Start), OPERATORS),
            ("cancel scrub", scrub::rpc::request(scrub::Command::Cancel), OPERATORS),
            ("usage", Message::new(blockstore::usage::KIND, Bytes::new(), Bytes::new()), READERS),
        ]
        .into_iter()
        .chain(extended_rows(version, caller.session.0, callers.foreign_session.0))
        {
            let mut outcome = Err(String::new());
            for client in &clients() {
                if outcome.is_err() {
                    let reply = client.call(request.clone(), caller.deadline()).await;
                    outcome = reply.map(drop).or_else(|error| classify(caller, &error));
                }
            }
            mismatches.record(name, allowed, caller.name, outcome);
        }
    }
    mismatches.assert_none();
    let admin = callers.get("admin");
    let server = Remote::new(&admin.world, admin.identities[0], head);
    for caller in &callers.all {
        let request = read(chain.group, chain.version, offset_of(caller.session.0));
        let reply = server.call(request, admin.deadline()).await.unwrap();
        let Reply::Data { body, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(body.contains(&1), contains(WRITERS, caller.name), "page of {}", caller.name);
    }
}
