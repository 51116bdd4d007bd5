//! Golden transcripts. Each file in `tests/scripts` is one scenario for the table, the clerk, the
//! registry or recovery.
//!
//! A line that starts with `>` is a command (see `interpreter`), one that starts with `#` is a
//! comment, and all others are expected output. `UPDATE=1 cargo test -p plumeria-lockservice
//! transcripts` regenerates the output; review the diff.
#![expect(clippy::disallowed_methods, reason = "tests read and write their scripts")]

mod clerks;
mod interpreter;
mod shards;
mod syntax;
#[path = "../../../raft/tests/integration/scripts/transcript.rs"]
mod transcript;

use std::path::Path;

use interpreter::Interpreter;

#[test]
fn transcripts_match() {
    transcript::check(Path::new("tests/scripts"), 50, || {
        let mut interpreter = Interpreter::default();
        move |command: &str| interpreter.play(command)
    });
}
