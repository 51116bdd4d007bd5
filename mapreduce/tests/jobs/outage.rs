//! Jobs whose submitter and workers are all lost at once, as when the power fails: workers that start then go on with what can go
//! on, leave alone what is over, and say why of the rest.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mapreduce::{Cluster, Files, JobInfo, JobRegistry, JobStatus, Phase, Progress, Watch, run};

use crate::{
    election::Urn,
    failover::{check_once, input, is_over, leftovers, spec},
    harness::{Counts, Workers, check, submission, until},
    memory::{Memory, Through},
};

/// What is left of a cluster without any process.
struct Outage {
    files: Arc<Memory>,
    urn: Arc<Urn>,
    expected: Counts,
}

/// What somebody does before the lights go out.
#[derive(PartialEq)]
enum Last {
    Nothing,
    Kill,
}

impl Outage {
    /// Begins a job and loses everybody who knows it when two of its three reduces are done.
    async fn during_a_job(last: Last) -> Self {
        let files = Arc::new(Memory::new());
        let expected = input(&files);
        let urn = Arc::new(Urn::default());
        let held = Arc::new(Through { never: "/part-00002-", ..Through::new(&files) });
        let workers = workers(held, &urn, 1, JobRegistry::builtin()).await;
        let cluster = Cluster {
            files: files.clone(),
            peers: workers.peers.clone(),
            ballots: Some(urn.voter(&workers.world, 0)),
        };
        let (places, watch) = (workers.places(), Watch::default());
        let job = run(&workers.world, &cluster, &places, submission(spec()), &watch);
        let is_named = |part: u32| files.named(&format!("/out/part-{part:05}")).is_some();
        let half = async {
            until(&workers.world, || is_named(0) && is_named(1)).await;
            while mapreduce::jobs(&workers.peers, &places).await.unwrap().is_empty()
                || mapreduce::jobs(&workers.peers, &places).await.unwrap()[0].view.output.is_empty()
            {
                workers.world.clock.sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::select! {
            biased;
            () = half => {}
            done = job => panic!("it ended: {done:?}"),
        }
        // The coordinator has stopped, and hears nothing more.
        if last == Last::Kill {
            let known = mapreduce::jobs(&workers.peers, &places).await.unwrap();
            mapreduce::kill(&workers.peers, &places, known[0].id).await.unwrap();
        }
        drop(workers);
        (0..=2).for_each(|session| urn.end(session));
        Self { files, urn, expected }
    }

    /// Starts the workers again, in the same places.
    async fn start(&self, files: Arc<dyn Files>, programs: JobRegistry) -> Workers {
        workers(files, &self.urn, 3, programs).await
    }

    /// Starts them, and has the job end as failed; what the history says of it.
    async fn fails(&self, files: Arc<dyn Files>, programs: JobRegistry) -> JobInfo {
        let workers = self.start(files, programs).await;
        until(&workers.world, || self.urn.open() == 0).await;
        assert_eq!(leftovers(&self.files), [""; 0]);
        let mut known = mapreduce::history(&workers.peers, &workers.places()).await.unwrap();
        assert_eq!(known.len(), 1);
        let known = known.remove(0);
        assert_eq!((known.view.progress.phase, known.over), (Phase::Failed, true));
        known
    }

    fn attempts(&self) -> usize {
        self.files.log().iter().filter(|line| line.starts_with("create /out/_temporary/")).count()
    }
}

/// Two workers whose sessions begin with number `first`.
async fn workers(
    files: Arc<dyn Files>,
    urn: &Arc<Urn>,
    first: u64,
    programs: JobRegistry,
) -> Workers {
    let mut workers = Workers::new();
    workers.programs = programs;
    for session in first..first + 2 {
        workers.ballots = Some(urn.voter(&workers.world, session));
        workers.add(files.clone(), 64 << 20).await;
    }
    workers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_lost_everybody_is_ended_by_workers_that_start_later() {
    let outage = Outage::during_a_job(Last::Nothing).await;
    let workers = outage.start(outage.files.clone(), JobRegistry::builtin()).await;
    until(&workers.world, || is_over(&outage.files) && outage.urn.open() == 0).await;
    check(&outage.files, "/out", &outage.expected, 3);
    check_once(&outage.files);
    let known = mapreduce::history(&workers.peers, &workers.places()).await.unwrap();
    assert_eq!(known.iter().map(|job| job.view.progress.phase).collect::<Vec<_>>(), [Phase::Done]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_was_killed_before_everybody_was_lost_is_not_begun_again() {
    let outage = Outage::during_a_job(Last::Kill).await;
    let before = outage.attempts();
    let known = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert_eq!(known.view.reason, "the job was killed");
    assert_eq!(outage.attempts(), before);
    assert!(outage.files.named("/out").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_journal_is_damaged_ends_and_says_so() {
    let outage = Outage::during_a_job(Last::Nothing).await;
    for name in outage.files.below("/out/_journal") {
        outage.files.put(&format!("/out/_journal/{name}"), b"not what was written");
    }
    let known = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert!(known.view.reason.contains("journal"), "{}", known.view.reason);
    assert_eq!(known.view.output, "/out");
    assert!(outage.files.named("/out").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_output_somebody_else_has_taken_ends_and_leaves_that_alone() {
    let outage = Outage::during_a_job(Last::Nothing).await;
    outage.files.remove("/out").await.unwrap();
    outage.files.put("/out/letter", b"dear reader");
    let known = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert!(known.view.reason.contains("something else is there now"), "{}", known.view.reason);
    assert_eq!(outage.files.below("/out"), ["letter"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_input_or_program_is_gone_ends_with_what_its_tasks_said() {
    let outage = Outage::during_a_job(Last::Nothing).await;
    let broken = Arc::new(Through::new(&outage.files));
    broken.broken.store(true, Ordering::SeqCst);
    let known = outage.fails(broken, JobRegistry::builtin()).await;
    assert!(known.view.reason.contains("/in/"), "{}", known.view.reason);
    assert!(outage.files.named("/out").is_none());
    let outage = Outage::during_a_job(Last::Nothing).await;
    let known = outage.fails(outage.files.clone(), JobRegistry::default()).await;
    assert!(known.view.reason.contains("there is no job"), "{}", known.view.reason);
    assert!(outage.files.named("/out").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_had_failed_before_everybody_was_lost_is_not_begun_again() {
    let outage = Outage::during_a_job(Last::Nothing).await;
    let before = outage.attempts();
    // As its coordinator leaves it, just before it removes the output.
    let id = outage.files.below("/out/_temporary").remove(0);
    let progress = Progress { phase: Phase::Failed, ..Progress::default() };
    let view = JobStatus {
        id: id.clone(),
        reason: "no luck".to_owned(),
        progress,
        ..JobStatus::default()
    };
    let told = serde_json::to_vec(&view).unwrap();
    outage.files.put(&format!("/.plumeria/jobs/over/000000000000007-{id}"), &told);
    let known = outage.fails(outage.files.clone(), JobRegistry::builtin()).await;
    assert_eq!(known.view, view);
    assert_eq!(outage.attempts(), before);
    assert!(outage.files.named("/out").is_none());
}
