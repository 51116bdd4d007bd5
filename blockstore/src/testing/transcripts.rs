//! Golden transcripts of the volume map and the chain state machines. Each file in `scripts` is one
//! scenario, with one step per line and the step's output indented below it.
//!
//! `PLUMERIA_GOLDEN=write cargo test` regenerates the output; review the diff. The model stores
//! only block versions, because chains decide by nothing else.

#![expect(clippy::disallowed_methods, reason = "transcripts are files in the source tree")]

mod model;

use std::{fmt::Write as _, fs, path::PathBuf};

use model::Model;

fn scripts() -> Vec<PathBuf> {
    let dir = "src/testing/transcripts/scripts";
    let mut all: Vec<PathBuf> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.sort();
    all
}

/// Runs the steps of a script, and returns the script with their output.
fn run_script(text: &str) -> String {
    let mut model = Model::default();
    let mut out = String::new();
    for line in text.lines().filter(|line| !line.starts_with("  ")) {
        out.push_str(line);
        out.push('\n');
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        for answer in model.step(line) {
            writeln!(out, "  {answer}").unwrap();
        }
    }
    out
}

#[test]
fn transcripts_match() {
    let write = std::env::var("PLUMERIA_GOLDEN").is_ok_and(|value| value == "write");
    let mut wrong = Vec::new();
    let scripts = scripts();
    assert!(scripts.len() >= 20, "the transcripts are missing");
    for path in scripts {
        let text = fs::read_to_string(&path).unwrap();
        let output = run_script(&text);
        if write {
            fs::write(&path, &output).unwrap();
        } else if output != text {
            wrong.push(format!("{}:\n{output}", path.display()));
        }
    }
    assert!(wrong.is_empty(), "these transcripts differ:\n{}", wrong.join("\n"));
}
