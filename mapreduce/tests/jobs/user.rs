//! A job works for whoever submitted it: the output is his, and what he may not read is not read for him.

use std::sync::Arc;

use mapreduce::{
    Cluster, JobRegistry, JobSpec, ShippedFile, Submission, Upload, User, Watch, run,
    streaming_options, upload_path,
};

use crate::{
    election::Urn,
    harness::{self, Workers, check},
    memory::Memory,
};

fn spec(output: &str) -> JobSpec {
    JobSpec { user: User { uid: 7, ..User::default() }, ..harness::spec(output) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_output_belongs_to_whoever_submitted_the_job() {
    let files = Arc::new(Memory::new());
    let expected = harness::few(&files, 2, 20_000);
    let mut workers = Workers::new();
    workers.add(files.clone(), 64 << 20).await;
    workers.run(&files, spec("/results/out")).await.unwrap();
    check(&files, "/results/out", &expected, 3);
    let made = ["results", "results/out", "results/out/_SUCCESS", "results/out/part-00002"];
    assert_eq!(made.map(|name| files.owner(&format!("/{name}"))), [7; 4]);
    // As older releases submit them.
    workers.run(&files, harness::spec("/out")).await.unwrap();
    assert_eq!(["/out", "/out/part-00000"].map(|path| files.owner(path)), [0; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_submitter_may_not_read_or_write_is_named_before_anything_is_made() {
    let files = Arc::new(Memory::new());
    harness::few(&files, 3, 2000);
    files.put("/closed/one", b"a secret");
    files.close("/in/1");
    files.close("/closed");
    files.put("/full/one", b"");
    files.protect("/full");
    let mut workers = Workers::new();
    workers.add(files.clone(), 64 << 20).await;
    let before = files.below("");
    let refused = async |spec: JobSpec| workers.run(&files, spec).await.unwrap_err().to_string();
    let error = refused(spec("/out")).await;
    assert!(error.contains("/in/1") && error.contains("user 7 may not read it"), "{error}");
    let open =
        |input: &str, output: &str| JobSpec { inputs: vec![input.to_owned()], ..spec(output) };
    for input in ["/closed", "/closed/one", "/closed/*"] {
        let error = refused(open(input, "/out")).await;
        assert!(error.contains("/closed") && error.contains("not permitted"), "{error}");
    }
    // He may not search the directory, or not write to it.
    for output in ["/closed/out", "/full/out"] {
        let error = refused(open("/in/0", output)).await;
        assert!(error.contains(output) && error.contains("not permitted"), "{error}");
    }
    assert_eq!(files.below(""), before);
    // Root may.
    workers.run(&files, harness::spec("/closed/out")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_given_along_is_found_by_its_job_and_gone_with_it() {
    let files = Arc::new(Memory::new());
    files.put("/in/one", b"a\nb\n");
    let (urn, mut workers) = (Arc::new(Urn::default()), Workers::new());
    workers.ballots = Some(urn.voter(&workers.world, 1));
    workers.add(files.clone(), 64 << 20).await;
    let words = ["-input", "/in", "-output", "/out", "-mapper", "sort given -", "-reducer", "cat"];
    let options = streaming_options(&words.map(str::to_owned)).unwrap();
    let (path, name) = (upload_path("/out", "given"), "given".to_owned());
    let shipped = vec![ShippedFile { path, name: name.clone(), archive: false }];
    let spec = options.into_spec(vec!["/in".to_owned()], "/out".to_owned(), shipped);
    let spec = JobSpec { user: User { uid: 7, ..User::default() }, reduces: 1, ..spec };
    let uploads = vec![Upload { name, bytes: "c\n".into() }];
    let submission = Submission { spec, uploads, programs: JobRegistry::builtin() };
    let ballots = Some(urn.voter(&workers.world, 0));
    let cluster = Cluster { files: files.clone(), peers: workers.peers.clone(), ballots };
    let places = workers.places();
    run(&workers.world, &cluster, &places, submission, &Watch::default()).await.unwrap();
    assert_eq!(files.get("/out/part-00000").unwrap(), b"a\t\nb\t\nc\t\n");
    assert_eq!(files.below("/out"), ["_SUCCESS", "part-00000"]);
}
