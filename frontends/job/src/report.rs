//! Prints the progress and the result of a job, as text or JSON.

use std::path::Path;

use console::output::{self, Output};
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use mapreduce::{Phase, Progress, Summary};
use serde_json::{Map, Value, json};
use tokio::sync::watch;

/// The group and name of each counter of skipped input, and what the counter counts.
const SKIP_COUNTERS: [(&str, &str, &str); 4] = [
    ("urls", "other lines", "line(s) without a request of the form \"METHOD URL ...\""),
    ("vectors", "other lines", "line(s) not of the form URL, tab, text"),
    ("Map-Reduce Framework", "Map skipped records", "record(s) on which the mapper failed"),
    ("Map-Reduce Framework", "Reduce skipped groups", "key(s) on which the reducer failed"),
];

/// Updates a progress bar until the job ends.
pub(super) async fn show_progress(mut progress: watch::Receiver<Progress>, output: Output) {
    if output.json {
        return;
    }
    let bar = ProgressBar::new(0);
    let style = "{prefix:10} {wide_bar} {msg}";
    bar.set_style(
        ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    while progress.changed().await.is_ok() {
        let now = *progress.borrow_and_update();
        let (done, total) = match now.phase {
            Phase::Planning | Phase::Map => now.bytes,
            _ => (now.reduces.0.into(), now.reduces.1.into()),
        };
        bar.set_length(total);
        bar.set_position(done);
        bar.set_prefix(now.phase.name());
        bar.set_message(progress_text(&now));
    }
    bar.finish_and_clear();
}

/// The text next to the progress bar.
fn progress_text(now: &Progress) -> String {
    // The job computes the ETA, because only it knows the progress of the reduce tasks.
    let eta = now.eta.map_or_else(|| "?".to_owned(), |eta| format!("{:#}", HumanDuration(eta)));
    format!(
        "{}/{} {}/s ETA {eta} maps {}/{} reduces {}/{} failed {} slow {} backups {}",
        output::bytes(now.bytes.0),
        output::bytes(now.bytes.1),
        output::bytes(now.bytes_per_second),
        now.maps.0,
        now.maps.1,
        now.reduces.0,
        now.reduces.1,
        now.failures,
        now.stragglers,
        now.backups
    )
}

/// Prints the result of a job as one line or as JSON.
pub fn print_summary(summary: &Summary, name: &str, path: &Path, output: Output) {
    let counters = &summary.counters;
    let read = counters.input_bytes();
    let rate = read as f64 / summary.elapsed.as_secs_f64().max(0.001);
    let counted = |group: &str, what: &str| counters.get(group, what);
    let headline = match name {
        "wordcount" => format!(
            "{} words counted, {} of them distinct",
            counted("wordcount", "words"),
            counters.framework("Reduce output records")
        ),
        "grep" => format!("{} lines match", counted("grep", "matches")),
        _ => format!(
            "{} read, {} written",
            output::count(counters.framework("Map input records"), "record"),
            match summary.reduces {
                0 => counters.framework("Map output records"),
                _ => counters.framework("Reduce output records"),
            }
        ),
    };
    output.line(&format!(
        "{headline} in {} ({}) in {} ({}/s); the result is in {}/part-*",
        output::count(counted("File System Counters", "Files read").max(0).unsigned_abs(), "file"),
        output::bytes(read),
        output::seconds(summary.elapsed),
        output::bytes(rate as u64),
        path.display(),
    ));
    for skip in &summary.skips {
        output.line(&format!("{} skipped {}: {}", skip.task, skip.describe(), skip.reason));
    }
    warn_of_skipped_records(summary);
    if summary.failures > 0 {
        let attempts = output::count(summary.failures, "task attempt");
        output::notice(&format!("note: {attempts} failed on the way; PLUMERIA_LOG=info shows why"));
    }
    let mut groups = Map::new();
    for (group, name, value) in counters.iter() {
        let group = groups.entry(group).or_insert_with(|| Value::Object(Map::new()));
        if let Value::Object(names) = group {
            names.insert(name.to_owned(), json!(value));
        }
    }
    output.json(&json!({
        "job": name,
        "output": path.to_string_lossy(),
        "seconds": summary.elapsed.as_secs_f64(),
        "maps": summary.maps,
        "reduces": summary.reduces,
        "failed_attempts": summary.failures,
        "backup_attempts": summary.backups.0,
        "input_bytes": read,
        "skipped": summary.skips,
        "counters": groups,
    }));
}

/// Reports on standard error how many records did not contribute to the result.
fn warn_of_skipped_records(summary: &Summary) {
    for (group, name, what) in SKIP_COUNTERS {
        let count = summary.counters.get(group, name);
        if count > 0 {
            tracing::warn!("skipped {count} {what}");
        }
    }
}

/// All counters in Hadoop's format.
pub fn counter_lines(summary: &Summary) -> Vec<String> {
    let (mut lines, mut previous_group) = (Vec::new(), "");
    for (group, name, value) in summary.counters.iter() {
        if group != previous_group {
            lines.push(format!("\t{group}"));
            previous_group = group;
        }
        lines.push(format!("\t\t{name}={value}"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mapreduce::{Phase, Progress};

    #[test]
    fn reduce_phase_shows_an_eta() {
        let eta = Some(Duration::from_secs(42));
        let now = Progress { phase: Phase::Reduce, bytes: (9, 9), eta, ..Progress::default() };
        assert!(super::progress_text(&now).contains("ETA 42s"), "{}", super::progress_text(&now));
    }
}
