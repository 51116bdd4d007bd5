//! Requests for a named volume, tried by nodes with and without rights on it.

use blockstore::{
    Fence, PAGE,
    ids::{Sequence, Volume},
    map::{MAIN, MapService as _, RemoteMap},
    protocol::{
        message::{Change, Discard, Freshness, Ticket, Writer},
        request::Request,
    },
};
use lockservice::{
    Mode, Name, Namespace, Service as _, Span,
    message::{self, Acquire, Kind, LockOp},
};
use wire::{
    auth::Grant,
    bulk::{Client, Message},
};

use super::{
    bulk::send,
    callers::{Caller, Callers, Mismatches, NOBODY, Outcome, classify},
    cluster::SecuredCluster,
    grpc::Message as Proto,
};
use blockstore::protocol::{mutation::Mutation, request::Read};

/// The nodes, by their grants beside `mount`.
const NODES: [(&str, &str); 4] = [
    ("default", "monitor"),
    ("writer", "volume:secret"),
    ("reader", "volume:secret:ro volume:main"),
    ("stranger", "volume:other"),
];

/// Asks the head of the volume's first chunk to read or to discard a page.
async fn access(callers: &Callers, caller: &Caller, volume: Volume, writes: bool) -> Outcome {
    let found = callers.view.chain(callers.view.group_of(volume, 0)).unwrap();
    // The page after the superblock is unused.
    let (group, chain, offset) = (found.group, found.version, PAGE);
    let sequence = Sequence(caller.next_seq().0);
    let writer = Writer { session: Fence(caller.session.0), client: 1 };
    let request = if writes {
        let change = Change::Discard(Discard { volume, offset, length: PAGE });
        Request::Mutate {
            group,
            chain,
            ticket: Ticket { writer, sequence, floor: sequence },
            mutation: Mutation::Data(change),
        }
    } else {
        let (length, freshness) = (PAGE as u32, Freshness::Strong);
        Request::Read(Read { group, chain, volume, offset, length, freshness })
    };
    let client = Client::new(&caller.world, caller.identities[0], found.members[0].address.clone());
    send(caller, &client, &request).await
}

/// Asks a block server for the changes between two views.
async fn list_changes(callers: &Callers, caller: &Caller, from: Volume, to: Volume) -> Outcome {
    let request = Proto::nested(70, Proto::number(3, from.0).and(Proto::number(4, to.0)));
    let message = Message::new(11, 30_000_u32.to_le_bytes().to_vec(), request.0);
    let server = callers.view.chains[0].members[0].address.clone();
    let client = Client::new(&caller.world, caller.identities[0], server);
    let reply = client.call(message, caller.deadline()).await;
    reply.map(drop).or_else(|error| classify(caller, &error))
}

async fn lock(caller: &Caller, need: Span, mode: Mode) -> Outcome {
    let acquire = Acquire { ticket: message::Ticket(1), need, wish: need, mode, wait: false };
    let (ops, seq) = ([LockOp::Acquire(acquire)], caller.next_seq());
    let sent = caller.locks.request(caller.session, seq, &ops, caller.deadline()).await;
    sent.map_err(|error| error.to_string())
}

/// Opens a session in `namespace`, or else in the default one.
async fn open(caller: &mut Caller, namespace: Namespace) -> Outcome {
    let (owner, host) = (namespace.owner("secret", "test"), String::new());
    let client = message::Client { owner, host, kind: Kind::Tool, able: false, nonce: 1 };
    let opened = caller.locks.open(client, false, caller.deadline()).await;
    caller.session = match &opened {
        Ok(opened) => opened.session,
        Err(_) => caller.open("test", false).await,
    };
    opened.map(drop).map_err(|error| error.to_string())
}

pub(super) async fn check_table(cluster: &SecuredCluster, callers: &Callers) {
    let config = cluster.client(3, Grant::Admin);
    // The earlier tables have left records of tokens that are not valid.
    cluster.files.run(&["volume", "create", &config, "secret", "--keep-rights"]);
    cluster.files.run(&["snapshot", "create", &config, "old", "--volume", "secret"]);
    let admin = callers.get("admin");
    let map = RemoteMap::new(&admin.world, admin.identities[0], &callers.coordinator);
    let catalog = map.catalog(admin.deadline()).await.unwrap();
    let secret = catalog.find_volume("secret").unwrap();
    let (volume, namespace) = (secret.handle, Namespace(secret.namespace));
    let snapshot = catalog.find(volume, "old").unwrap().handle;
    let inode = Span::one(namespace.translate(Name::new(1, 9, 1)));
    let all_inodes = Span::new(Name::new(1, 9, 0), Name::new(2, 0, 0)).unwrap();

    let mut mismatches = Mismatches::default();
    for (node, (name, grants)) in (200..).zip(NODES) {
        let grants = grants.split(' ').map(|grant| grant.parse().unwrap());
        let world = cluster.ca.world(node, &grants.chain([Grant::Mount]).collect::<Vec<_>>());
        let mut caller = Caller::tool(name, world, &callers.coordinator);
        mismatches.record("session", "writer reader", name, open(&mut caller, namespace).await);
        let access = |volume, writes| access(callers, &caller, volume, writes);
        for (row, allowed, outcome) in [
            ("read", "writer reader", access(volume, false).await),
            ("read a snapshot", "writer reader", access(snapshot, false).await),
            ("changes", "writer reader", list_changes(callers, &caller, snapshot, volume).await),
            ("changes from it", "reader", list_changes(callers, &caller, snapshot, MAIN).await),
            ("write", "writer", access(volume, true).await),
            ("write to the empty base", NOBODY, access(volume.base(), true).await),
            ("read main", "default reader", access(MAIN, false).await),
            ("write to main", "default", access(MAIN, true).await),
            ("shared lock", "writer reader", lock(&caller, inode, Mode::Shared).await),
            ("exclusive lock", "writer", lock(&caller, inode, Mode::Exclusive).await),
            ("lock across volumes", NOBODY, lock(&caller, all_inodes, Mode::Shared).await),
        ] {
            mismatches.record(row, allowed, name, outcome);
        }
    }
    mismatches.assert_none();
}
