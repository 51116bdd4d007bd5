//! The decoders of requests, replies, events and checkpoints, for fuzzing. Decoded requests are
//! applied to a lock table, because a panic there would stop every coordinator.

use prost::Message;
use replica::fuzz::with_extremes;
use world::fuzz::{Decoder, join, split};

use crate::{
    protocol::{
        convert::{self, Decoded, groups, registry},
        forfeiture::{Forfeited, Resume},
        message::{Command, Reply},
        name::SessionId,
        proto::{self, ask::Ask, command::Command as Request},
    },
    table::Table,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "requests", decode: requests, samples: || vec![join(sample_requests())] },
    Decoder { name: "checkpoint", decode: checkpoint, samples: checkpoints },
    Decoder {
        name: "event",
        decode: |input| converted(input, convert::decode_event),
        samples: || vec![proto::Event::from(&crate::message::Event::Ended).encode_to_vec()],
    },
    Decoder {
        name: "relayed message",
        decode: |input| converted(input, convert::relay::decode_envelope),
        samples: || vec![proto::Relayed { kind: 4, id: 1, peer: 2, body: vec![3] }.encode_to_vec()],
    },
    Decoder { name: "retention command", decode: retention, samples: retention_samples },
    Decoder { name: "reply", decode: reply, samples: || vec![Reply::Done.encode()] },
];

fn converted<M: Message + Default, T>(input: &[u8], convert: fn(M) -> Decoded<T>) -> Option<()> {
    convert(M::decode(&with_extremes(input)[..]).ok()?).ok().map(drop)
}

fn requests(input: &[u8]) -> Option<()> {
    let mut table = Table::new();
    for request in split(input) {
        let request = with_extremes(request);
        let command = Command::decode(&request).ok()?;
        // Only coordinators send group commands, and the table trusts the locks in them.
        if !matches!(command, Command::Group(_)) {
            if let Reply::Opened(session) = table.handle(command) {
                table.listen(session);
            }
            assert_eq!(table.check(), Ok(()));
        }
    }
    let saved = table.save();
    assert_eq!(Table::load(&saved).map(|loaded| loaded.save()), Ok(saved));
    Some(())
}

/// Two sessions contend for a lock, an advisory lock and a registry node, and the first hands
/// its locks to the second and expires.
fn sample_requests() -> Vec<Vec<u8>> {
    let mut requests = Vec::new();
    for session in 1..=2 {
        let kind = proto::Kind::Mount.into();
        let client = proto::Client { kind, able: true, nonce: session, ..Default::default() };
        requests.push(Request::Open(proto::Open { client: Some(client), replace: false }));
        let (span, mode) = (Some(proto::Span { start: 1, end: 9 }), proto::Mode::Exclusive.into());
        let acquire = proto::Acquire { ticket: 1, need: span, wish: span, mode, wait: true };
        let claim = proto::Claim { ticket: 2, file: 1, last: 9, mode, ..Default::default() };
        let hint = proto::Hint { ticket: 3, mode, steps: vec![20, 1] };
        let release = proto::Held { start: 1, end: 2, mode, grant: 1 };
        let asks = [
            Ask::Seen(0),
            Ask::Acquire(acquire),
            Ask::Claim(claim),
            Ask::Hint(hint),
            Ask::Release(release),
        ];
        let asks = asks.map(|ask| proto::Ask { ask: Some(ask) }).into();
        requests.push(Request::Batch(proto::Batch { session, seq: 1, asks, shard: 0 }));
        let create = proto::NodeCreate { path: "/a".into(), ephemeral: true, ..Default::default() };
        let ops = vec![proto::NodeOp { op: Some(proto::node_op::Op::Create(create)) }];
        requests.push(Request::Tree(proto::ChangeTree { session, seq: 1, ops }));
    }
    let transfer = proto::Transfer { from: 1, to: 2, kinds: vec![0], ..Default::default() };
    requests.push(Request::Transfer(transfer));
    requests.push(Request::Expire(1));
    let encode = |request| proto::Command { command: Some(request) }.encode_to_vec();
    requests.into_iter().map(encode).collect()
}

fn retention(input: &[u8]) -> Option<()> {
    let command = Command::decode(&with_extremes(input)).ok()?;
    if matches!(command, Command::Group(_)) {
        return None;
    }
    let mut table = Table::new();
    apply_samples(&mut table);
    table.handle(command);
    assert_eq!(table.check(), Ok(()));
    let saved = table.save();
    assert_eq!(Table::load(&saved).map(|loaded| loaded.save()), Ok(saved));
    Some(())
}

fn retention_samples() -> Vec<Vec<u8>> {
    let (session, retention) = (SessionId(2), std::time::Duration::from_secs(900));
    let silence = Command::Silence { silent: vec![session], resumed: vec![SessionId(1)] };
    let forfeitable = crate::Span::one(crate::Name(1));
    let resume = Command::Resume(Resume { session, forfeitable, seen: 1 });
    let locks = Forfeited { revision: 1, spans: vec![forfeitable] };
    let forfeit = Command::Forfeit { session, locks };
    [Command::Retain { session, retention }, silence, resume, forfeit].map(|it| it.encode()).into()
}

fn checkpoint(input: &[u8]) -> Option<()> {
    let mut table = Table::load(&with_extremes(input)).ok()?;
    assert_eq!(table.check(), Ok(()));
    for session in table.live_sessions().collect::<Vec<_>>() {
        table.listen(session);
    }
    Table::load(&table.save()).ok()?;
    apply_samples(&mut table);
    Some(())
}

fn apply_samples(table: &mut Table) {
    for command in sample_requests().iter().filter_map(|request| Command::parse(request)) {
        table.handle(command);
    }
}

fn checkpoints() -> Vec<Vec<u8>> {
    let mut table = Table::new();
    apply_samples(&mut table);
    vec![table.save()]
}

/// Tries the input as each of the other messages that a client or a coordinator receives.
fn reply(input: &[u8]) -> Option<()> {
    let results = [
        Reply::decode(input).ok().map(drop),
        converted(input, convert::decode_session_row),
        converted(input, convert::decode_lock_rows),
        converted(input, groups::decode_assignment),
        converted(input, groups::decode_part),
        converted(input, |it: proto::Transferred| convert::transfer::decode_transferred(&it)),
        converted(input, registry::decode_query_results),
        converted(input, registry::decode_watch_spec),
        converted(input, registry::decode_watch_batch),
        converted(input, |read: proto::ReadTree| registry::decode_queries(read.questions)),
    ];
    results.into_iter().flatten().next()
}
