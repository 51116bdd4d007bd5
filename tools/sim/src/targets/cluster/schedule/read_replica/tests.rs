//! When the publisher takes its snapshots, in simulated time and without faults.

use bytes::Bytes;
use fs::Caller;

use super::*;
use crate::targets::cluster::{Options, Scope, tree::Dirent};

const MAX_LAG: Duration = Duration::from_secs(60);
const RUN_TIME: Duration = Duration::from_secs(130);

/// What a writer and a replica have observed.
#[derive(Debug)]
struct Observed {
    /// The writes that waited although another write had just completed.
    interruptions: usize,
    /// The states that the replica has shown.
    states: usize,
    max_lag: Duration,
}

/// Overwrites a cached page every 5 ms, and rests after each `burst` of writes.
fn observe(burst: u64, rest: Duration) -> Observed {
    let mut schedule = Schedule::new(3, Scope::Files, &Options::default());
    schedule.servers.executor.set_delay_percent(0);
    schedule.config = fs::Config::default();
    schedule.set_up().unwrap();
    let (client, mount) = schedule.start_client(None);
    let (world, slot) = (mount.world.clone(), Arc::clone(&mount.running));
    schedule.mounts.push((client, mount));
    schedule.until("the writer is mounted", |_| slot.lock().is_some()).unwrap();
    let (writer, dir) = (slot.lock().clone().unwrap().view.fs, schedule.tree.dirs[0]);
    schedule.start_read_replica(MAX_LAG);
    let (replica_world, replica) = schedule.replica_fs().unwrap();

    let waits = Arc::new(Mutex::new(0));
    let (clock, counted) = (Arc::clone(&world.clock), Arc::clone(&waits));
    world.spawn("writer", async move {
        let name = Dirent { dir, number: 0 }.name();
        let ino = writer.create(dir, &name, 0o644, Caller::default()).await.unwrap().attributes.ino;
        for number in 0..u64::MAX {
            let started = clock.now();
            writer.write(ino, 0, Bytes::from(number.to_be_bytes().to_vec())).await.unwrap();
            let has_waited = clock.now().since(started) > Duration::from_millis(30);
            *counted.lock() += usize::from(has_waited && number % burst != 0);
            let is_last = (number + 1) % burst == 0;
            clock.sleep(if is_last { rest } else { Duration::from_millis(5) }).await;
        }
    });
    let (mut states, mut max_lag, end) = (Vec::new(), Duration::ZERO, schedule.now() + RUN_TIME);
    while schedule.now() < end {
        schedule.run_for(Duration::from_secs(1)).unwrap();
        max_lag = max_lag.max(replica.lag().unwrap());
        states.push(schedule.read_tree_on(&replica_world, Arc::clone(&replica)).unwrap().unwrap());
    }
    states.dedup();
    Observed { interruptions: *waits.lock(), states: states.len(), max_lag }
}

#[test]
fn publisher_waits_for_the_end_of_a_burst() {
    let observed = observe(1400, Duration::from_secs(2));
    assert!(observed.interruptions == 0 && observed.states > 6, "{observed:?}");
}

#[test]
fn current_state_has_unsynced_files_and_expires() {
    let mut schedule = Schedule::new(3, Scope::Files, &Options::default());
    schedule.servers.executor.set_delay_percent(0);
    schedule.set_up().unwrap();
    // This starts the publishers. Without its replica, nothing else follows the volume.
    schedule.start_read_replica(MAX_LAG);
    schedule.servers.executor.kill(schedule.read_replica.as_ref().unwrap().machine);
    let (_, world) = schedule
        .servers
        .executor
        .machine(crate::targets::cluster::schedule::skew(&mut schedule.rng, false));
    let (connector, clock) = (schedule.connector(&world, REPLICA_ADDR), Arc::clone(&world.clock));
    let writer_world = world.clone();
    let steps = async move {
        let (writer, volume) = (connector.connect().await.unwrap(), connector.volume().handle);
        for name in ["/one", "/two"] {
            fs::path::write_file(writer.fs(), name, "x".into(), Caller::default()).await.unwrap();
            let state = client::CurrentState::open(&connector).await.unwrap();
            let read = Fs::open_snapshot(
                writer_world.clone(),
                Arc::clone(&state.disk),
                fs::Config::default(),
            );
            assert_eq!(fs::path::read_file(&read.await.unwrap(), name).await.unwrap(), b"x");
            fs::path::write_file(writer.fs(), "/later", name.into(), Caller::default())
                .await
                .unwrap();
            clock.sleep(Duration::from_secs(5)).await;
        }
        assert_eq!(connector.catalog().await.unwrap().published(volume).len(), 2);
        clock.sleep(Duration::from_secs(70)).await;
        assert_eq!(connector.catalog().await.unwrap().published(volume), []);
    };
    schedule.complete("the states have expired", &world, steps).unwrap();
}

#[test]
fn continuous_writer_is_interrupted_at_half_of_the_bound() {
    let observed = observe(u64::MAX, Duration::ZERO);
    assert!((4..=5).contains(&observed.states) && observed.interruptions > 0, "{observed:?}");
    assert!(observed.max_lag < Duration::from_secs(40), "{observed:?}");
}
