//! A process that cannot open any more files. The limit applies to the whole process, so no other
//! test may share this binary.

use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use world::World;

#[tokio::test]
async fn dedicated_work_still_runs() {
    let (world, limit) = (World::real(), getrlimit(Resource::Nofile));
    let (sender, receiver) = tokio::sync::oneshot::channel();
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..limit }).unwrap();
    world.spawn_dedicated("renewal", |world| async move {
        world.clock.sleep(Duration::from_millis(1)).await;
        sender.send(()).unwrap();
    });
    let result = receiver.await;
    setrlimit(Resource::Nofile, limit).unwrap();
    assert_eq!(result, Ok(()));
}
