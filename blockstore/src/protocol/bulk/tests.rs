//! Tests of the message encoding, and of a call over a real socket.

use std::time::Duration;

use proptest::prelude::*;
use wire::{ClusterId, NodeId, Role};
use world::testing::DEADLINE;

use super::*;
use crate::protocol::{
    mutation::Mutation,
    request::{MemberRequest, OrderedMutation},
};
use crate::{
    disk::Fence,
    ids::{BlockId, BlockVersion, ChainVersion, Group, Order, Sequence, Volume},
    protocol::message::{
        BlockContent, Change, DedupRecord, Discard, Freshness, ServerStatus, Ticket, Tombstone,
        Write, Writer, page_sums,
    },
    ten_years::COUNTER_STARTS,
};

fn ticket() -> Ticket {
    let writer = Writer { session: Fence(1), client: 2 };
    Ticket { writer, sequence: Sequence(3), floor: Sequence(4) }
}

fn requests() -> Vec<Request> {
    let (group, chain) = (Group(5), ChainVersion(6));
    let block = BlockId { volume: Volume(1), block: 77 };
    let body = Bytes::from(vec![8; 8192]);
    let condition = Some(BlockVersion { chain, order: Order(5) });
    let sums = page_sums(4096, &body);
    let (volume, offset) = (Volume(1), 4096);
    let write = Write { volume, offset, durable: true, condition, sums, body: body.clone() };
    let discard = Discard { volume, offset: 4096, length: 1 << 40 };
    let seen = DedupRecord { writer: ticket().writer, floor: Sequence(2), done: vec![Sequence(9)] };
    let sums = page_sums(0, &body);
    let content =
        BlockContent { version: BlockVersion::default(), pages: 3, lost: 0x8100, sums, body };
    let (change, order) = (Change::Write(write), Order(9));
    let bounded = Freshness::Bounded(Duration::from_millis(1500));
    vec![
        Request::Read(Read {
            group,
            chain,
            volume,
            offset,
            length: 512,
            freshness: Freshness::Any,
        }),
        Request::Mutate {
            group,
            chain,
            ticket: ticket(),
            mutation: Mutation::Data(change.clone()),
        },
        Request::Mutate {
            group,
            chain,
            ticket: ticket(),
            mutation: Mutation::Data(Change::Discard(discard)),
        },
        Request::Member(MemberRequest::Flush { groups: vec![(group, chain), (Group(1), chain)] }),
        Request::Forward(
            group,
            OrderedMutation { chain, order, ticket: ticket(), mutation: Mutation::Data(change) },
        ),
        Request::Applied { group, chain },
        Request::Member(MemberRequest::List { group, chain, chunks: None, after: Some(block) }),
        Request::Member(MemberRequest::List { group, chain, chunks: None, after: None }),
        Request::Member(MemberRequest::Fetch { group, chain, block }),
        Request::Member(MemberRequest::Install { group, chain, block, content }),
        Request::Member(MemberRequest::Serve { group, chain, seen: vec![seen] }),
        Request::Status,
        Request::Read(Read { group, chain, volume, offset, length: 512, freshness: bounded }),
    ]
}

fn replies() -> Vec<Reply> {
    let chain = ChainVersion(6);
    let block = BlockId { volume: Volume(1), block: 77 };
    let version = BlockVersion { chain, order: Order(2) };
    let seen = DedupRecord { writer: ticket().writer, floor: Sequence(2), done: vec![Sequence(9)] };
    let swept = Tombstone { volume: Volume(1), first: 4096, last: u64::MAX, version };
    let refusals = [
        Refusal::Stale(chain),
        Refusal::NotReady,
        Refusal::Misplaced,
        Refusal::Fenced(Fence(7)),
        Refusal::Answered,
        Refusal::Changed(version),
        Refusal::Waiting(ServerId(2)),
        Refusal::Damaged { offset: 5 },
        Refusal::Garbled,
        Refusal::NoSpace(ServerId(1)),
        Refusal::Stopped(ServerId(1)),
        Refusal::Invalid("why".to_owned()),
    ];
    let mut replies = vec![
        Reply::Data { chain, sums: vec![1], body: Bytes::from_static(b"x") },
        Reply::Done { chain },
        Reply::Applied { chain, order: Order(3) },
        Reply::Blocks {
            chain,
            blocks: vec![(block, version)],
            more: true,
            seen: vec![seen],
            swept: vec![swept],
        },
        Reply::Block { chain, content: BlockContent::default() },
        Reply::Status(ServerStatus { chains: 5, ..ServerStatus::default() }),
    ];
    replies.extend(refusals.map(Reply::Refused));
    replies
}

#[test]
fn round_trip_and_reject_truncation() {
    for request in requests() {
        let (kind, header, body) = encode_request(&request);
        assert_eq!(decode_request(kind, &header, body.clone()), Ok(request));
        for cut in 0..header.len() {
            assert!(decode_request(kind, &header[..cut], body.clone()).is_err());
        }
    }
    for reply in replies() {
        let (kind, header, body) = encode_reply(&reply);
        assert_eq!(decode_reply(kind, &header, body.clone()), Ok(reply));
        for cut in 0..header.len() {
            assert!(decode_reply(kind, &header[..cut], body.clone()).is_err());
        }
    }
}

#[test]
fn write_past_volume_end_is_refused() {
    let offset = u64::MAX - 511;
    for (length, condition, fits) in
        [(512, None, true), (1024, None, false), (1024, Some(BlockVersion::default()), false)]
    {
        let body = Bytes::from(vec![1; length]);
        let sums = page_sums(offset, &body[..512]);
        let write = Write { volume: Volume(1), offset, durable: false, condition, sums, body };
        assert_eq!(Change::Write(write).check().is_ok(), fits, "{length} bytes");
    }
}

proptest! {
    #[test]
    fn decoders_never_panic(
        kind in prop_oneof![0u16..12, 100u16..110, any::<u16>()],
        header in proptest::collection::vec(any::<u8>(), 0..200),
        body in proptest::collection::vec(any::<u8>(), 0..50),
    ) {
        let body = Bytes::from(body);
        let _ = decode_reply(kind, &header, body.clone());
        if let Ok(Request::Mutate { mutation: Mutation::Data(change), .. }) = decode_request(kind, &header, body) {
            let _ = change.check();
        }
    }
}

struct Echo;

#[async_trait]
impl Service for Echo {
    async fn call(&self, request: Request, _deadline: Time) -> Result<Reply, Unanswered> {
        Ok(match request {
            Request::Mutate { mutation: Mutation::Data(Change::Write(write)), .. } => {
                Reply::Data { chain: ChainVersion(1), sums: write.sums, body: write.body }
            }
            _ => Reply::Refused(Refusal::Misplaced),
        })
    }

    async fn read_unverified(&self, _: Read, _deadline: Time) -> Result<Reply, Unanswered> {
        Ok(Reply::Refused(Refusal::Garbled))
    }
}

impl LocalService for Echo {
    fn chain_members(&self, _: Group, _: ChainVersion) -> Result<Vec<ServerId>, Refusal> {
        unreachable!()
    }

    fn is_fenced(&self, _: Fence) -> bool {
        unreachable!()
    }

    fn volume_name(&self, _: Volume) -> Result<String, Refusal> {
        unreachable!()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_and_local_calls_agree() {
    let world = World::real();
    let me = Identity::new(ClusterId(3), NodeId(1), Role::Block);
    let dir = tempfile::tempdir().unwrap();
    let address = Address::Unix(dir.path().join("s"));
    let listener = world.net.listen(&address).await.unwrap();
    let service = Arc::new(Echo);
    let adapter = Arc::new(BulkService::new(&world, service.clone()));
    let serving = wire::bulk::serve(&world, me, listener, adapter);
    let pool = ConnectionPool::new(&world, me);
    let peer = pool.dial(ServerId(1), &address);
    let request = &requests()[1];
    let deadline = world.clock.now() + DEADLINE;
    let remote = peer.call(request.clone(), deadline).await.unwrap();
    pool.attach(ServerId(1), service);
    let local = peer.call(request.clone(), deadline).await.unwrap();
    assert_eq!(remote, local);
    assert!(matches!(local, Reply::Data { .. }));
    let mount = ConnectionPool::new(&world, Identity { role: Role::Mount, ..me });
    let mount = mount.dial(ServerId(1), &address);
    let Request::Read(read) = requests()[0] else { panic!("a read") };
    assert_eq!(
        mount.call(Request::Read(read), deadline).await,
        Ok(Reply::Refused(Refusal::Misplaced))
    );
    assert_eq!(mount.read_unverified(read, deadline).await, Ok(Reply::Refused(Refusal::Garbled)));
    for request in requests() {
        let refused = mount.call(request.clone(), deadline).await.unwrap();
        let refused = matches!(refused, Reply::Refused(Refusal::Invalid(_)));
        assert_eq!(refused, request.is_internal(), "sent by a client: {request:?}");
    }
    serving.stop(deadline).await;
}

#[tokio::test]
async fn pool_drops_the_routes_of_old_addresses() {
    let me = Identity::new(ClusterId(1), NodeId(1), Role::Mount);
    let pool = ConnectionPool::new(&World::real(), me);
    let resolve = |number: usize| {
        let address = Address::Unix(format!("/nowhere/{number}").into());
        pool.remote(&address, 0)
    };
    let in_use = resolve(0);
    (1..=MAX_REMOTE_ROUTES).for_each(|number| drop(resolve(number)));
    assert_eq!(pool.table.lock().remote.len(), 2);
    assert!(Arc::ptr_eq(&in_use, &resolve(0)));
}

#[test]
fn ten_year_tickets_and_orders_survive_encoding() {
    for start in COUNTER_STARTS {
        let request = Request::Forward(
            Group(1),
            OrderedMutation {
                chain: ChainVersion(start + 2),
                order: Order(start + 3),
                ticket: Ticket {
                    sequence: Sequence(start + 5),
                    floor: Sequence(start + 4),
                    ..ticket()
                },
                mutation: Mutation::Data(Change::Discard(Discard {
                    volume: Volume(1),
                    offset: 0,
                    length: 4096,
                })),
            },
        );
        let (kind, header, body) = encode_request(&request);
        assert_eq!(decode_request(kind, &header, body).unwrap(), request);
    }
}
