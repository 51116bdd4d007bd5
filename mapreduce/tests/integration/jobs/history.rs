//! The job history and saved logs, which outlive the workers.

use std::sync::Arc;

use mapreduce::{Cluster, Error, JobInfo, JobSpec, Phase, Summary, Watch, run, streaming_options};

use super::{
    election::MemoryElection,
    harness::{Workers, submission},
    memory::MemoryFiles,
};

/// A cluster with a coordinator election, as in a real deployment.
struct TestCluster {
    files: Arc<MemoryFiles>,
    election: Arc<MemoryElection>,
    workers: Workers,
}

impl TestCluster {
    async fn new(files: &Arc<MemoryFiles>, count: u64) -> Self {
        let (election, mut workers) = (Arc::new(MemoryElection::default()), Workers::new());
        for session in 1..=count {
            workers.ballots = Some(election.for_session(&workers.world, session));
            workers.add(files.clone(), 64 << 20).await;
        }
        Self { files: files.clone(), election, workers }
    }

    async fn run(&self, spec: JobSpec) -> Result<Summary, Error> {
        let cluster = Cluster {
            files: self.files.clone(),
            peers: self.workers.peers.clone(),
            ballots: Some(self.election.for_session(&self.workers.world, 0)),
        };
        let places = self.workers.places();
        run(&self.workers.world, &cluster, &places, submission(spec), &Watch::default()).await
    }

    async fn history(&self) -> Vec<JobInfo> {
        mapreduce::history(&self.workers.peers, &self.workers.places()).await.unwrap()
    }

    /// The label and text of each of a job's logs.
    async fn logs(&self, job: u64) -> Vec<(String, String)> {
        let logs = mapreduce::logs(&self.workers.peers, &self.workers.places(), job).await.unwrap();
        let text = |text: Vec<u8>| String::from_utf8(text).unwrap();
        logs.into_iter().map(|log| (log.label, text(log.text))).collect()
    }
}

/// A streaming job whose commands run in a shell.
fn shell(output: &str, mapper: &str) -> JobSpec {
    let words = ["-input", "/in", "-output", output, "-mapper", mapper, "-reducer", "cat"];
    let more = ["-D", "plumeria.shell=true", "-D", "mapreduce.map.maxattempts=2"];
    let words: Vec<_> = words.iter().chain(&more).map(|word| (*word).to_owned()).collect();
    let options = streaming_options(&words, &|_| false).unwrap();
    let spec = options.into_spec(vec!["/in".to_owned()], output.to_owned(), Vec::new());
    // On a slow machine, a backup attempt would add a log.
    JobSpec { backups: (false, false), ..spec }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_and_logs_outlive_workers() {
    let files = Arc::new(MemoryFiles::new());
    files.put("/in/one", b"a\nb\n");
    let first = TestCluster::new(&files, 2).await;
    first.run(shell("/good", "echo it goes well >&2; cat")).await.unwrap();
    let error = first.run(shell("/bad", "echo no luck >&2; exit 3")).await.unwrap_err();
    assert!(error.to_string().contains("no luck"), "{error}");
    drop(first);
    let later = TestCluster::new(&files, 1).await;
    let places = later.workers.places();
    assert_eq!(mapreduce::jobs(&later.workers.peers, &places).await.unwrap(), []);
    let known = later.history().await;
    let phases: Vec<_> = known.iter().map(|job| job.view.progress.phase).collect();
    assert_eq!(phases, [Phase::Done, Phase::Failed]);
    assert!(known.iter().all(|job| job.over));
    assert_eq!(known[0].view.counters.framework("Map input records"), 2);
    assert!(known[1].view.failures.iter().all(|failed| failed.reason.contains("no luck")));
    let name = format!("{:016x}", known[0].id);
    let found = mapreduce::find(&later.workers.peers, &places, &name).await.unwrap();
    assert_eq!(found.view, known[0].view);
    let log = |label: &str, text: &str| (label.to_owned(), format!("{text}\n"));
    assert_eq!(later.logs(known[0].id).await, [log("m-00000-0", "it goes well")]);
    let both = [log("m-00000-0", "no luck"), log("m-00000-1", "no luck")];
    assert_eq!(later.logs(known[1].id).await, both);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oldest_jobs_and_logs_are_pruned() {
    let files = Arc::new(MemoryFiles::new());
    files.put("/in/one", b"a\n");
    let cluster = TestCluster::new(&files, 1).await;
    for number in 0..52 {
        cluster.run(shell(&format!("/out-{number}"), "echo here >&2; cat")).await.unwrap();
    }
    let known = cluster.history().await;
    let outputs: Vec<_> = known.iter().map(|job| job.view.output.clone()).collect();
    let expected: Vec<_> = (2..52).map(|number| format!("/out-{number}")).collect();
    assert_eq!(outputs, expected);
    let kept = files.below("/.plumeria/jobs");
    assert_eq!(kept.iter().filter(|name| name.ends_with("m-00000-0")).count(), 50, "{kept:?}");
}
