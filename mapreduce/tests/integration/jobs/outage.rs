//! Jobs that lose their submitter and all workers at once, as in a power failure. New workers must
//! resume what they can, leave finished jobs alone, and record why the others failed.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mapreduce::{Cluster, Files, JobInfo, JobRegistry, JobStatus, Phase, Progress, Watch, run};
use world::testing::virtual_time;

use super::{
    election::MemoryElection,
    failover::{check_once, input, is_over, leftovers, spec},
    harness::{Counts, Workers, check, submission, until},
    memory::{FaultyFiles, MemoryFiles},
};

/// The state that survives an outage.
struct Outage {
    files: Arc<MemoryFiles>,
    election: Arc<MemoryElection>,
    expected: Counts,
}

/// The last user action before the outage.
#[derive(PartialEq)]
enum LastAction {
    Nothing,
    Kill,
}

impl Outage {
    /// Starts a job and stops all its processes once two of its three reduces are done.
    async fn during_a_job(last: LastAction) -> Self {
        let files = Arc::new(MemoryFiles::new());
        let expected = input(&files);
        let election = Arc::new(MemoryElection::default());
        let held =
            Arc::new(FaultyFiles { block_create: "/part-00002-", ..FaultyFiles::new(&files) });
        let workers = workers(held, &election, 1, JobRegistry::builtin()).await;
        let cluster = Cluster {
            files: files.clone(),
            peers: workers.peers.clone(),
            ballots: Some(election.for_session(&workers.world, 0)),
        };
        let (places, watch) = (workers.places(), Watch::default());
        let job = run(&workers.world, &cluster, &places, submission(spec()), &watch);
        let is_committed = |part: u32| files.lookup(&format!("/out/part-{part:05}")).is_some();
        let half = async {
            until(&workers.world, || is_committed(0) && is_committed(1)).await;
            while mapreduce::jobs(&workers.peers, &places).await.unwrap().is_empty()
                || mapreduce::jobs(&workers.peers, &places).await.unwrap()[0].view.output.is_empty()
            {
                workers.world.clock.sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            biased;
            () = half => {}
            done = job => panic!("the job finished before the outage: {done:?}"),
        }
        // The coordinator has stopped and will not see the kill request.
        if last == LastAction::Kill {
            let info = mapreduce::jobs(&workers.peers, &places).await.unwrap();
            mapreduce::kill(&workers.peers, &places, info[0].id).await.unwrap();
        }
        drop(workers);
        (0..=2).for_each(|session| election.end(session));
        Self { files, election, expected }
    }

    /// Restarts the workers at the same addresses.
    async fn start(&self, files: Arc<dyn Files>, programs: JobRegistry) -> Workers {
        workers(files, &self.election, 3, programs).await
    }

    /// Restarts the workers, asserts that the job fails, and returns its history entry.
    async fn fails(&self, files: Arc<dyn Files>, programs: JobRegistry) -> JobInfo {
        let workers = self.start(files, programs).await;
        until(&workers.world, || self.election.open() == 0).await;
        assert_eq!(leftovers(&self.files), [""; 0]);
        let mut info = mapreduce::history(&workers.peers, &workers.places()).await.unwrap();
        assert_eq!(info.len(), 1);
        let info = info.remove(0);
        assert_eq!((info.view.progress.phase, info.over), (Phase::Failed, true));
        info
    }

    fn attempts(&self) -> usize {
        self.files.log().iter().filter(|line| line.starts_with("create /out/_temporary/")).count()
    }
}

/// Two workers with session numbers starting at `first`.
async fn workers(
    files: Arc<dyn Files>,
    election: &Arc<MemoryElection>,
    first: u64,
    programs: JobRegistry,
) -> Workers {
    let mut workers = Workers::new();
    workers.programs = programs;
    for session in first..first + 2 {
        workers.ballots = Some(election.for_session(&workers.world, session));
        workers.add(files.clone(), 64 << 20).await;
    }
    workers
}

#[virtual_time(threads)]
#[test]
async fn new_workers_finish_orphaned_job() {
    let outage = Outage::during_a_job(LastAction::Nothing).await;
    let workers = outage.start(outage.files.clone(), JobRegistry::builtin()).await;
    until(&workers.world, || is_over(&outage.files) && outage.election.open() == 0).await;
    check(&outage.files, "/out", &outage.expected, 3);
    check_once(&outage.files);
    let info = mapreduce::history(&workers.peers, &workers.places()).await.unwrap();
    assert_eq!(info.iter().map(|job| job.view.progress.phase).collect::<Vec<_>>(), [Phase::Done]);
}

#[virtual_time(threads)]
#[test]
async fn killed_job_is_not_resumed() {
    let outage = Outage::during_a_job(LastAction::Kill).await;
    let before = outage.attempts();
    let info = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert_eq!(info.view.reason, "the job was killed");
    assert_eq!(outage.attempts(), before);
    assert!(outage.files.lookup("/out").is_none());
}

#[virtual_time(threads)]
#[test]
async fn corrupt_journal_fails_the_job() {
    let outage = Outage::during_a_job(LastAction::Nothing).await;
    for name in outage.files.below("/out/_journal") {
        outage.files.put(&format!("/out/_journal/{name}"), b"not what was written");
    }
    let info = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert!(info.view.reason.contains("journal"), "{}", info.view.reason);
    assert_eq!(info.view.output, "/out");
    assert!(outage.files.lookup("/out").is_none());
}

#[virtual_time(threads)]
#[test]
async fn replaced_output_is_left_unchanged() {
    let outage = Outage::during_a_job(LastAction::Nothing).await;
    outage.files.remove("/out").await.unwrap();
    outage.files.put("/out/letter", b"dear reader");
    let info = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert!(info.view.reason.contains("now used by something else"), "{}", info.view.reason);
    assert_eq!(outage.files.below("/out"), ["letter"]);
}

#[virtual_time(threads)]
#[test]
async fn missing_input_or_program_fails_job() {
    let outage = Outage::during_a_job(LastAction::Nothing).await;
    let broken = Arc::new(FaultyFiles::new(&outage.files));
    broken.broken.store(true, Ordering::SeqCst);
    let info = outage.fails(broken, JobRegistry::builtin()).await;
    assert!(info.view.reason.contains("/in/"), "{}", info.view.reason);
    assert!(outage.files.lookup("/out").is_none());
    let outage = Outage::during_a_job(LastAction::Nothing).await;
    let info = outage.fails(outage.files.clone(), JobRegistry::default()).await;
    assert!(info.view.reason.contains("unknown job"), "{}", info.view.reason);
    assert!(outage.files.lookup("/out").is_none());
}

#[virtual_time(threads)]
#[test]
async fn failed_job_is_not_resumed() {
    let outage = Outage::during_a_job(LastAction::Nothing).await;
    let before = outage.attempts();
    // Recreate the state of a coordinator that died just before removing the output.
    let id = outage.files.below("/out/_temporary").remove(0);
    let progress = Progress { phase: Phase::Failed, ..Progress::default() };
    let view = JobStatus {
        id: id.clone(),
        reason: "no luck".to_owned(),
        progress,
        ..JobStatus::default()
    };
    let encoded = serde_json::to_vec(&view).unwrap();
    outage.files.put(&format!("/.plumeria/jobs/over/000000000000007-{id}"), &encoded);
    let info = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert_eq!(info.view, view);
    assert_eq!(outage.attempts(), before);
    assert!(outage.files.lookup("/out").is_none());
}
