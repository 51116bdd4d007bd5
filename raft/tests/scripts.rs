//! Golden transcripts: each file in `scripts/` is one scenario with its expected output.
//!
//! A line that starts with `>` is a command (see `script/cluster.rs`), a line that starts with `#`
//! is a comment, and all other lines are output. To rewrite the output, run `UPDATE=1 cargo test -p
//! plumeria-raft --test scripts` and review the diff.
#![expect(clippy::disallowed_methods, reason = "tests read and write their scripts")]

#[path = "script/cluster.rs"]
mod cluster;
#[path = "script/describe.rs"]
mod describe;
#[path = "script/member.rs"]
mod member;
#[path = "script/transcript.rs"]
mod transcript;

use std::path::Path;

#[test]
fn transcripts_match() {
    transcript::check(Path::new("tests/scripts"), 10, || {
        let mut cluster = cluster::Cluster::default();
        move |command: &str| cluster.play(command)
    });
}
