//! What callers ask for while the node is taken.

use std::{thread, time::Duration};

use bytes::Bytes;
use raft::Index;
use tokio::sync::oneshot;
use wire::{ClusterId, NodeId};
use world::World;

use super::Request;
use crate::{Damaged, GroupConfig, GroupId, Host, Image, LocalMesh, StateMachine};

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: Index, command: &[u8]) -> Bytes {
        Bytes::copy_from_slice(command)
    }

    fn checkpoint(&self) -> Box<dyn Image> {
        Box::new(Vec::new())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> Result<(), Damaged> {
        Ok(())
    }
}

/// Found by `sync-points`: a coordinator that was alone never did what was asked of it while it looked whether it takes part.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_asked_for_while_somebody_looks_at_the_node_is_done() {
    let (world, dir, me) = (World::real(), tempfile::tempdir().unwrap(), NodeId(1));
    let config = GroupConfig::new(ClusterId(7), GroupId(1), me, vec![me], dir.path().to_owned());
    let transport = LocalMesh::new(&world).transport(me);
    let host = Host::open(&world, config, Nothing, transport).await.unwrap();
    host.role().wait_for(|role| role.is_ready_leader()).await.unwrap();
    host.barrier(world.clock.now() + Duration::from_secs(5)).await.unwrap();
    // Nothing else is to wake it.
    world.clock.sleep(Duration::from_millis(300)).await;
    let (reply, answer) = oneshot::channel();
    let shared = host.shared();
    shared.look(|_| {
        let ask = || shared.submit(Request::Plain(Bytes::from_static(b"x"), reply));
        thread::scope(|threads| threads.spawn(ask).join()).unwrap();
    });
    let soon = world.clock.now() + Duration::from_secs(5);
    let answered = world.until(soon, answer).await;
    assert_eq!(answered.expect("nobody looked again").unwrap().unwrap(), "x");
}
