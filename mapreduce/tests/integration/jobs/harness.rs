//! Test input, expected word counts, in-process workers and output checks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use mapreduce::{
    Cluster, Config, Election, Error, Files, JobRegistry, JobSpec, Peers, Progress, Submission,
    Summary, Watch, Worker, WorkerAddress, run,
};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};
use world::{
    World,
    testing::{DEADLINE, test_world},
};

use super::memory::MemoryFiles;

pub(crate) type Counts = BTreeMap<Vec<u8>, u64>;

/// Seeded random text with all whitespace characters, letters beyond ASCII, and words of varied length.
pub(crate) fn text(seed: u64, bytes: usize) -> Vec<u8> {
    let mut rng = SplitMix64::seed_from_u64(seed);
    let mut random = move || rng.next_u64() >> 33;
    let mut text = Vec::with_capacity(bytes + 64);
    while text.len() < bytes {
        let word = (random() % 5000).min(random() % 5000);
        match word % 50 {
            7 => text.extend_from_slice(&[0xc3, 0x80 | (word as u8 & 0x3f)]),
            8 => text.extend_from_slice(format!("long-{word}-").repeat(20).as_bytes()),
            _ => text.extend_from_slice(format!("w{word}").as_bytes()),
        }
        text.push(b" \n\t\r\x0b\x0c  "[random() as usize % 8]);
    }
    text
}

pub(crate) fn count(counts: &mut Counts, bytes: &[u8]) {
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | 0x0b | 0x0c | b'\r');
    for word in bytes.split(blank).filter(|word| !word.is_empty()) {
        *counts.entry(word.to_vec()).or_insert(0) += 1;
    }
}

/// Creates `number` input files and returns their word counts.
pub(crate) fn small_input(files: &MemoryFiles, number: u64, bytes: usize) -> Counts {
    let mut counts = Counts::new();
    for number in 0..number {
        let content = text(number, bytes);
        count(&mut counts, &content);
        files.put(&format!("/in/{number}"), &content);
    }
    counts
}

/// Creates the standard input set and returns its word counts.
pub(crate) fn input(files: &MemoryFiles) -> Counts {
    let mut counts = Counts::new();
    for number in 0..200 {
        let content = text(number, 500 + number as usize * 20);
        count(&mut counts, &content);
        files.put(&format!("/in/small/{number:03}"), &content);
    }
    for number in 0..2 {
        let content = text(1000 + number, 3_000_000);
        count(&mut counts, &content);
        files.put(&format!("/in/large-{number}"), &content);
    }
    files.put("/in/.hidden", b"hidden hidden");
    files.put("/in/_temporary/x", b"hidden");
    files.put("/in/empty", b"");
    counts
}

/// Asserts that the parts are sorted and disjoint, and together equal `expected`.
pub(crate) fn check(files: &MemoryFiles, output: &str, expected: &Counts, reduces: u32) {
    let mut all = Counts::new();
    for part in 0..reduces {
        let path = format!("{output}/part-{part:05}");
        let content = files.get(&path).unwrap_or_else(|| panic!("{path} is missing"));
        assert!(files.is_synced(&path));
        let mut before: Option<Vec<u8>> = None;
        for line in content.split_inclusive(|byte| *byte == b'\n') {
            let line = line.strip_suffix(b"\n").unwrap();
            let tab = line.iter().rposition(|byte| *byte == b'\t').unwrap();
            let (word, number) =
                (line[..tab].to_vec(), std::str::from_utf8(&line[tab + 1..]).unwrap());
            assert!(before.as_ref().is_none_or(|before| *before < word));
            before = Some(word.clone());
            assert_eq!(all.insert(word, number.parse().unwrap()), None);
        }
    }
    assert!(all == *expected, "the counts differ");
    let mut names = files.below(output);
    names.retain(|name| !name.starts_with("part-"));
    assert_eq!(names, ["_SUCCESS"]);
}

/// A set of in-process workers.
pub(crate) struct Workers {
    pub(crate) world: World,
    pub(crate) peers: Peers,
    /// The election used by workers added from now on.
    pub(crate) ballots: Option<Arc<dyn Election>>,
    /// The native jobs of workers added from now on.
    pub(crate) programs: JobRegistry,
    workers: Vec<Arc<Worker>>,
    dir: tempfile::TempDir,
}

impl Workers {
    pub(crate) fn new() -> Self {
        let world = test_world();
        let peers = Peers::new(&world, None);
        let (ballots, workers, programs) = (None, Vec::new(), JobRegistry::builtin());
        Self { world, peers, ballots, programs, workers, dir: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn directory(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub(crate) async fn add(&mut self, files: Arc<dyn Files>, memory: u64) {
        let name = format!("worker-{}", self.workers.len());
        let config = Config {
            place: WorkerAddress(name.clone()),
            dir: self.dir.path().join(&name),
            slots: 1,
            memory,
            programs: self.programs.clone(),
        };
        let cluster = Cluster { files, peers: self.peers.clone(), ballots: self.ballots.clone() };
        self.workers
            .push(Worker::open(&self.world, &cluster, config, Default::default()).await.unwrap());
    }

    pub(crate) async fn run(
        &self,
        files: &Arc<MemoryFiles>,
        spec: JobSpec,
    ) -> Result<(Summary, Progress), Error> {
        let watch = Watch::default();
        let summary = self.run_watched(files, spec, &watch).await?;
        let last = *watch.progress.borrow();
        Ok((summary, last))
    }

    pub(crate) async fn run_watched(
        &self,
        files: &Arc<MemoryFiles>,
        spec: JobSpec,
        watch: &Watch,
    ) -> Result<Summary, Error> {
        let cluster = Cluster { files: files.clone(), peers: self.peers.clone(), ballots: None };
        run(&self.world, &cluster, &self.places(), submission(spec), watch).await
    }

    pub(crate) fn worker(&self, number: usize) -> &Worker {
        &self.workers[number]
    }

    pub(crate) fn places(&self) -> Vec<WorkerAddress> {
        self.workers.iter().map(|worker| worker.place().clone()).collect()
    }

    pub(crate) fn leftover_files(&self) -> usize {
        self.workers
            .iter()
            .map(|worker| {
                std::fs::read_dir(self.dir.path().join(&worker.place().0)).unwrap().count()
            })
            .sum()
    }
}

pub(crate) fn submission(spec: JobSpec) -> Submission {
    Submission { spec, uploads: Vec::new(), programs: JobRegistry::builtin() }
}

pub(crate) fn spec(output: &str) -> JobSpec {
    JobSpec {
        inputs: vec!["/in".to_owned()],
        output: output.to_owned(),
        reduces: 3,
        split_bytes: 700_000,
        ..JobSpec::default()
    }
}

/// Waits until `condition` holds.
pub(crate) async fn until(world: &World, condition: impl Fn() -> bool) {
    let deadline = world.clock.now() + DEADLINE;
    while !condition() {
        assert!(world.clock.now() < deadline, "timed out waiting for the condition");
        world.clock.sleep(Duration::from_millis(5)).await;
    }
}
