//! Idle connections and accept errors do not lock clients out of gRPC or bulk servers.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use wire::{Acceptor, ClusterId, Identity, NodeId, Role, bulk};
use world::{
    Address, Listener, Stream, World,
    testing::{sleep, test_world, virtual_time},
};

const LIMIT: usize = 8;

/// A listener with a small connection limit whose first accepts fail.
struct Limited(Box<dyn Listener>, AtomicUsize);

#[async_trait]
impl Listener for Limited {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        match self.1.fetch_add(1, SeqCst) {
            0 => Err(io::Error::from_raw_os_error(24)),
            1 => Err(io::ErrorKind::ConnectionAborted.into()),
            _ => self.0.accept().await,
        }
    }

    fn address(&self) -> Address {
        self.0.address()
    }

    fn connection_limit(&self) -> usize {
        LIMIT
    }
}

struct Echo;

#[async_trait]
impl bulk::Service for Echo {
    async fn call(&self, _: Identity, request: bulk::Message) -> bulk::Message {
        request
    }
}

fn identity(role: Role) -> Identity {
    Identity::new(ClusterId(1), NodeId(5), role)
}

async fn listen(world: &World) -> Box<dyn Listener> {
    let listener = world.net.listen(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
    Box::new(Limited(listener, AtomicUsize::new(0)))
}

async fn connect_many(world: &World, address: &Address, count: usize) -> Vec<Box<dyn Stream>> {
    let mut streams = Vec::new();
    for _ in 0..count {
        streams.push(world.net.connect(address).await.unwrap());
    }
    streams
}

/// Whether the server closes `stream` within four seconds, which is below every handshake timeout.
async fn is_closed(stream: &mut Box<dyn Stream>) -> bool {
    let world = test_world();
    let deadline = world.clock.now() + Duration::from_secs(4);
    world.until(deadline, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

#[virtual_time]
#[test]
async fn grpc_preface_alone_times_out() {
    let world = test_world();
    let server = wire::Server::new(&world, identity(Role::Coordinator));
    let serving = server.serve_on(listen(&world).await);
    let mut streams = connect_many(&world, serving.address(), 2).await;
    streams[1].write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    sleep(Duration::from_secs(11)).await;
    for stream in &mut streams {
        assert!(is_closed(stream).await);
    }
}

#[virtual_time]
#[test]
async fn silent_connections_evicted_at_limit() {
    let world = test_world();
    let grpc = wire::Server::new(&world, identity(Role::Coordinator));
    let grpc = grpc.serve_on(listen(&world).await);
    let bulk = bulk::serve(&world, identity(Role::Block), listen(&world).await, Arc::new(Echo));
    let mut held = Vec::new();
    for serving in [&grpc, &bulk] {
        let mut streams = connect_many(&world, serving.address(), 2 * LIMIT).await;
        for stream in &mut streams[..LIMIT] {
            assert!(is_closed(stream).await);
        }
        held.push(streams);
    }
    let client = bulk::Client::new(&world, identity(Role::Mount), bulk.address().clone());
    let request = bulk::Message::new(1, vec![1], vec![2]);
    let deadline = world.clock.now() + Duration::from_secs(10);
    assert!(client.call(request.clone(), deadline).await.unwrap() == request);
}

#[virtual_time]
#[test]
async fn longest_idle_connection_is_evicted() {
    let world = test_world();
    let listener = listen(&world).await;
    let address = listener.address();
    let acceptor = Acceptor::new(&world, listener);
    let mut clients = connect_many(&world, &address, LIMIT).await;
    let mut accepted = Vec::new();
    for _ in 0..LIMIT {
        let (stream, handshake) = acceptor.accept().await;
        handshake.complete();
        accepted.push(stream);
    }
    let after_timeout = world.clock.now() + Duration::from_secs(11);
    assert!(world.until(after_timeout, acceptor.accept()).await.is_err());
    clients[0].write_u8(1).await.unwrap();
    assert_eq!(accepted[0].read_u8().await.unwrap(), 1);

    let _newcomer = world.net.connect(&address).await.unwrap();
    let _accepted = acceptor.accept().await;
    assert!(is_closed(&mut clients[1]).await);
    for (number, stream) in accepted.iter_mut().enumerate() {
        assert_eq!(stream.write_u8(2).await.is_ok(), number != 1, "connection {number}");
    }
}
