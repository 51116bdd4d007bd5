//! Symbolic links in job input, which jobs resolve themselves.

use std::sync::Arc;

use mapreduce::JobSpec;
use world::testing::virtual_time;

use super::{
    harness::{self, Counts, Workers, check},
    memory::MemoryFiles,
};

/// An input directory with one regular file.
fn input() -> (Arc<MemoryFiles>, Counts) {
    let files = Arc::new(MemoryFiles::new());
    files.put("/in/own", b"own");
    let mut counts = Counts::new();
    harness::count(&mut counts, b"own");
    (files, counts)
}

fn spec() -> JobSpec {
    JobSpec { mountpoint: "/mnt/here".to_owned(), ..harness::spec("/out") }
}

async fn job_error(files: Arc<MemoryFiles>) -> String {
    let mut workers = Workers::new();
    workers.add(files.clone(), 64 << 20).await;
    workers.run(&files, spec()).await.unwrap_err().to_string()
}

#[virtual_time(threads)]
#[test]
async fn links_to_files_and_directories_resolve() {
    let (files, mut expected) = input();
    for (path, text) in [("/data/one", "one two"), ("/data/more/three", "three")] {
        files.put(path, text.as_bytes());
        harness::count(&mut expected, text.as_bytes());
    }
    files.link("/in/relative", "../data/./one");
    files.link("/in/absolute", "/mnt/here/shortcut/three");
    files.link("/shortcut", "data/more");
    let mut workers = Workers::new();
    workers.add(files.clone(), 64 << 20).await;
    workers.run(&files, spec()).await.unwrap();
    check(&files, "/out", &expected, 3);
    // A link in the path to the input, and a link to a directory inside the input.
    files.link("/again", "in");
    files.link("/in/directory", "../data");
    harness::count(&mut expected, b"one two three");
    let again = JobSpec { inputs: vec!["/again/*".to_owned()], ..spec() };
    workers.run(&files, JobSpec { output: "/out2".to_owned(), ..again }).await.unwrap();
    check(&files, "/out2", &expected, 3);
}

#[virtual_time(threads)]
#[test]
async fn broken_links_are_reported() {
    for (target, reason) in [
        ("none", "dangling symbolic link"),
        ("own/below", "dangling symbolic link"),
        ("link", "dangling symbolic link"),
        ("/mnt/hereafter", "link target /mnt/hereafter is outside the file system"),
        ("../../in/own", "outside the mount"),
        ("..", "symbolic link loop"),
    ] {
        let (files, _) = input();
        files.link("/in/link", target);
        let error = job_error(files).await;
        assert!(error.contains("/in/link") && error.contains(reason), "{target}: {error}");
    }
}
