//! Runs the example of the Rust guide against a cluster that requires TLS.

use std::fs;

use super::machines::Machines;
use crate::{examples::example, harness::describe};

#[test]
fn example_uses_a_secured_cluster() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let token = cluster.token("a", "mount", 1);
    cluster.join("b", 2, &token);

    let output = example("hello").arg(cluster.path("b")).output().unwrap();
    assert!(output.status.success(), "{}", describe(&output));
    assert_eq!(output.stdout, b"Hello, Plumeria!\n");

    cluster.run(&["mount", &cluster.text("b"), &cluster.text("mnt"), "--detach"]);
    assert_eq!(fs::read(cluster.path("mnt/greetings/hello.txt")).unwrap(), output.stdout);
    cluster.run(&["umount", &cluster.text("mnt")]);
}

#[test]
fn guide_shows_the_example() {
    let (_, code) =
        include_str!("../../../../client/examples/hello.rs").split_once("\n\n").unwrap();
    assert!(include_str!("../../../../docs/guide/rust.md").contains(code));
}
