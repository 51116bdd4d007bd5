//! Tests of requests that need access to the locked node.

use std::{thread, time::Duration};

use bytes::Bytes;
use raft::Index;
use tokio::sync::oneshot;
use wire::{ClusterId, NodeId};
use world::testing::{DEADLINE, test_world, virtual_time};

use super::Request;
use crate::{Damaged, GroupConfig, GroupId, Host, Image, LocalMesh, StateMachine};

struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, _: Index, command: &[u8]) -> Result<Bytes, crate::UnknownCommand> {
        Ok(Bytes::copy_from_slice(command))
    }

    fn checkpoint(&self) -> Box<dyn Image> {
        Box::new(Vec::new())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> Result<(), Damaged> {
        Ok(())
    }
}

/// Regression test: with no timer or message to wake the node, such a request was never processed.
#[virtual_time(threads)]
#[test]
async fn request_during_lock_is_processed() {
    let (world, dir, me) = (test_world(), tempfile::tempdir().unwrap(), NodeId(1));
    let config = GroupConfig::new(ClusterId(7), GroupId(1), me, vec![me], dir.path().to_owned());
    let transport = LocalMesh::new(&world).transport(me);
    let host = Host::open(&world, config, Echo, transport).await.unwrap();
    host.role().wait_for(|role| role.is_ready_leader()).await.unwrap();
    host.barrier(world.clock.now() + DEADLINE).await.unwrap();
    // Let the node go idle, so that no other event processes the queue.
    world.clock.sleep(Duration::from_millis(300)).await;
    let (reply, receiver) = oneshot::channel();
    let shared = host.shared();
    shared.lock_core(|_| {
        let request = || shared.submit(Request::Plain(Bytes::from_static(b"x"), reply));
        thread::scope(|threads| threads.spawn(request).join()).unwrap();
    });
    let deadline = world.clock.now() + DEADLINE;
    let result = world.until(deadline, receiver).await;
    assert_eq!(result.expect("the request was never processed").unwrap().unwrap(), "x");
}

#[virtual_time(threads)]
#[test]
async fn tickets_continue_from_their_ten_year_value() {
    /// Ten years at 100 million a second.
    const TEN_YEARS: u64 = 32_000_000_000_000_000;
    let world = test_world();
    let dir = tempfile::tempdir().unwrap();
    let me = NodeId(1);
    let config = GroupConfig::new(ClusterId(7), GroupId(1), me, vec![me], dir.path().to_owned());
    let transport = LocalMesh::new(&world).transport(me);
    let host = Host::open(&world, config, Echo, transport).await.unwrap();
    host.role().wait_for(|role| role.is_ready_leader()).await.unwrap();
    let deadline = world.clock.now() + DEADLINE;
    for first in [(1 << 32) - 4, TEN_YEARS] {
        host.shared().lock_core(|core| core.next_ticket = first);
        let commands: Vec<Bytes> = (0..8_u8).map(|number| vec![number].into()).collect();
        let proposals = commands.iter().map(|command| host.propose(command.clone(), deadline));
        assert_eq!(futures_util::future::try_join_all(proposals).await.unwrap(), commands);
        host.barrier(deadline).await.unwrap();
        assert!(host.shared().lock_core(|core| core.next_ticket) >= first + 8);
    }
}
