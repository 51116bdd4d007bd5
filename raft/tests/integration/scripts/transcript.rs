//! Runs golden transcripts: files of commands, each followed by its expected output.
//!
//! Crates that may not import each other include this file by path.

use std::path::Path;

/// Runs each file in `folder` on a new interpreter and compares the output with the file. With the
/// environment variable `UPDATE` set, rewrites the files instead.
///
/// # Panics
/// If there are fewer than `min_files` files, or if any output differs.
pub(crate) fn check<S: FnMut(&str) -> Vec<String>>(
    folder: &Path,
    min_files: usize,
    interpreter: impl Fn() -> S + std::panic::RefUnwindSafe,
) {
    let mut files: Vec<_> = folder
        .read_dir()
        .expect("cannot list the transcript folder")
        .map(|entry| entry.expect("cannot read a folder entry").path())
        .collect();
    files.sort();
    assert!(files.len() >= min_files, "transcripts are missing");
    let mut mismatches = Vec::new();
    for file in files {
        let expected = std::fs::read_to_string(&file).expect("cannot read a transcript");
        let actual = std::panic::catch_unwind(|| play(&expected, interpreter()));
        let actual = actual.unwrap_or_else(|_| panic!("{} panicked", file.display()));
        if std::env::var_os("UPDATE").is_some_and(|value| value == "1") {
            std::fs::write(&file, &actual).expect("cannot rewrite a transcript");
        } else if let Some(line) = first_difference(&expected, &actual) {
            mismatches.push(format!("{}:{line}", file.display()));
        }
    }
    assert!(
        mismatches.is_empty(),
        "transcripts differ (UPDATE=1 rewrites them): {}",
        mismatches.join(", ")
    );
}

fn play(script: &str, mut interpreter: impl FnMut(&str) -> Vec<String>) -> String {
    let mut out = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            out.push_str(line);
            out.push('\n');
            for output in interpreter(command) {
                out.push_str("    ");
                out.push_str(&output);
                out.push('\n');
            }
        } else if line.is_empty() || line.starts_with('#') {
            out.push_str(line);
            out.push('\n');
        }
    }
    out
}

fn first_difference(expected: &str, actual: &str) -> Option<String> {
    let (mut a, mut b) = (expected.lines(), actual.lines());
    for line in 1.. {
        match (a.next(), b.next()) {
            (None, None) => return None,
            (a, b) if a == b => {}
            (a, b) => return Some(format!("{line}: expected {a:?}, got {b:?}")),
        }
    }
    None
}
