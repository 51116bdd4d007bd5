//! Golden transcripts: each file in `tests/scripts` is one scenario with its expected output.
//!
//! A line that starts with `>` is a command (see `scripts/cluster.rs`), a line that starts with `#`
//! is a comment, and all other lines are output. To rewrite the output, run `UPDATE=1 make t
//! P=raft T=transcripts` and review the diff.
#![expect(clippy::disallowed_methods, reason = "tests read and write their scripts")]

mod cluster;
mod describe;
mod member;
mod transcript;

use std::path::Path;

#[test]
fn transcripts_match() {
    transcript::check(Path::new("tests/scripts"), 10, || {
        let mut cluster = cluster::Cluster::default();
        move |command: &str| cluster.play(command)
    });
}
