//! A job runs as its submitter, who owns the output and needs permission to read the input.

use std::sync::Arc;

use mapreduce::{
    Cluster, JobRegistry, JobSpec, ShippedFile, Submission, Upload, User, Watch, run,
    streaming_options, upload_path,
};
use world::testing::virtual_time;

use super::{
    election::MemoryElection,
    harness::{self, Workers, check},
    memory::MemoryFiles,
};

fn spec(output: &str) -> JobSpec {
    JobSpec { user: User { uid: 7, ..User::default() }, ..harness::spec(output) }
}

#[virtual_time(threads)]
#[test]
async fn submitter_owns_the_output() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 2, 20_000);
    let mut workers = Workers::new();
    workers.add(files.clone(), 64 << 20).await;
    workers.run(&files, spec("/results/out")).await.unwrap();
    check(&files, "/results/out", &expected, 3);
    let made = ["results", "results/out", "results/out/_SUCCESS", "results/out/part-00002"];
    assert_eq!(made.map(|name| files.owner(&format!("/{name}"))), [7; 4]);
    workers.run(&files, harness::spec("/out")).await.unwrap();
    assert_eq!(["/out", "/out/part-00000"].map(|path| files.owner(path)), [0; 2]);
}

#[virtual_time(threads)]
#[test]
async fn permissions_are_checked_before_start() {
    let files = Arc::new(MemoryFiles::new());
    harness::small_input(&files, 3, 2000);
    files.put("/closed/one", b"a secret");
    files.close("/in/1");
    files.close("/closed");
    files.put("/full/one", b"");
    files.protect("/full");
    let mut workers = Workers::new();
    workers.add(files.clone(), 64 << 20).await;
    let before = files.below("");
    let job_error = async |spec: JobSpec| workers.run(&files, spec).await.unwrap_err().to_string();
    let error = job_error(spec("/out")).await;
    assert!(
        error.contains("/in/1") && error.contains("user 7 does not have read permission"),
        "{error}"
    );
    let open =
        |input: &str, output: &str| JobSpec { inputs: vec![input.to_owned()], ..spec(output) };
    for input in ["/closed", "/closed/one", "/closed/*"] {
        let error = job_error(open(input, "/out")).await;
        assert!(error.contains("/closed") && error.contains("not permitted"), "{error}");
    }
    // The user lacks search permission on one directory and write permission on the other.
    for output in ["/closed/out", "/full/out"] {
        let error = job_error(open("/in/0", output)).await;
        assert!(error.contains(output) && error.contains("not permitted"), "{error}");
    }
    assert_eq!(files.below(""), before);
    // Root bypasses the checks.
    workers.run(&files, harness::spec("/closed/out")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_are_shipped_and_cleaned_up() {
    let files = Arc::new(MemoryFiles::new());
    files.put("/in/one", b"a\nb\n");
    let (election, mut workers) = (Arc::new(MemoryElection::default()), Workers::new());
    workers.ballots = Some(election.for_session(&workers.world, 1));
    workers.add(files.clone(), 64 << 20).await;
    let words = ["-input", "/in", "-output", "/out", "-mapper", "sort given -", "-reducer", "cat"];
    let options = streaming_options(&words.map(str::to_owned), &|_| false).unwrap();
    let (path, name) = (upload_path("/out", "given"), "given".to_owned());
    let shipped = vec![ShippedFile { path, name: name.clone(), archive: false }];
    let spec = options.into_spec(vec!["/in".to_owned()], "/out".to_owned(), shipped);
    let spec = JobSpec { user: User { uid: 7, ..User::default() }, reduces: 1, ..spec };
    let uploads = vec![Upload { name, bytes: "c\n".into() }];
    let submission = Submission { spec, uploads, programs: JobRegistry::builtin() };
    let ballots = Some(election.for_session(&workers.world, 0));
    let cluster = Cluster { files: files.clone(), peers: workers.peers.clone(), ballots };
    let places = workers.places();
    run(&workers.world, &cluster, &places, submission, &Watch::default()).await.unwrap();
    assert_eq!(files.get("/out/part-00000").unwrap(), b"a\t\nb\t\nc\t\n");
    assert_eq!(files.below("/out"), ["_SUCCESS", "part-00000"]);
}
