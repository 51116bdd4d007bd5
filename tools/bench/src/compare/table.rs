//! Formats the results as tables for a terminal or for Markdown, and as JSON.

use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use serde_json::{Value, json};

use super::goal::{Goal, Kind, Measurement, System, Verdict};
use crate::tree::Tree;

/// The results on one network.
#[derive(Default)]
pub(super) struct Section {
    pub(super) measurements: Vec<Measurement>,
    /// The requested and the measured round trip; `None` on loopback.
    pub(super) round_trip: Option<(Duration, Duration)>,
    pub(super) files: usize,
    pub(super) tree: Tree,
}

/// All results of a run.
#[derive(Default)]
pub(super) struct Report {
    pub(super) loopback: Section,
    pub(super) delayed: Section,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    Markdown,
}

impl Report {
    pub(super) fn to_text(&self) -> String {
        let sections = [&self.loopback, &self.delayed];
        let measured = sections.iter().filter(|section| !section.measurements.is_empty());
        measured.map(|section| section.render(Format::Text)).collect::<Vec<_>>().join("\n")
    }
}

impl Section {
    /// A summary, the table of speeds, and the table of wrong results.
    pub(super) fn render(&self, format: Format) -> String {
        if self.measurements.is_empty() {
            return "This run did not include these workloads.\n".to_owned();
        }
        let (errors, speeds): (Vec<_>, Vec<_>) =
            self.measurements.iter().partition(|one| one.row.kind == Kind::Errors);
        let mut text = self.summary();
        for (heading, rows) in [("workload", speeds), ("wrong results in all rounds", errors)] {
            if !rows.is_empty() {
                text += &format!("\n{}\n", layout(&cells(heading, &rows, format), format));
            }
        }
        text
    }

    fn summary(&self) -> String {
        let network = self.round_trip.map_or("On loopback".to_owned(), |(_, measured)| {
            format!("With a measured round trip of {:.2} ms", measured.as_secs_f64() * 1e3)
        });
        let (files, Tree { files: tree_files, bytes }) = (self.files, self.tree);
        let mut text = format!(
            "{network}, with {files} small files and a source tree of {tree_files} files and {} MB.\n",
            bytes.div_ceil(1_000_000)
        );
        let required = self.count_reached(|one| one.row.required);
        let targets = self.count_reached(|one| one.row.target);
        for (what, (reached, total)) in [("Required figures", required), ("Targets", targets)] {
            if total > 0 {
                text += &format!("{what}: {reached} of {total} reached.\n");
            }
        }
        text
    }

    /// The numbers of speed rows that reach their goals, and that could be checked.
    fn count_reached(&self, goals: fn(&Measurement) -> &[Goal]) -> (usize, usize) {
        let speeds = self.measurements.iter().filter(|one| one.row.kind != Kind::Errors);
        let outcomes: Vec<_> =
            speeds.filter_map(|one| one.check_all(goals(one))?.outcome).collect();
        (outcomes.iter().filter(|(_, reached)| *reached).count(), outcomes.len())
    }
}

/// The heading and the rows of a table, without the columns that are empty.
fn cells(heading: &str, rows: &[&Measurement], format: Format) -> Vec<Vec<String>> {
    let names = System::ALL.map(System::name);
    let headings = [&[heading], &names[..], &["rounds", "required", "target"]].concat();
    let line = |one: &&Measurement| {
        let mut line = vec![one.row.name.to_owned()];
        line.extend(System::ALL.map(|system| match one.value(system) {
            Some(count) if one.row.kind == Kind::Errors => format!("{count:.0}"),
            Some(value) => format_value(value),
            None if one.failed.contains(&system) => "failed".to_owned(),
            None => String::new(),
        }));
        line.push(one.rounds.to_string());
        line.extend([one.row.required, one.row.target].map(|goals| {
            let verdicts = goals.iter().map(|goal| describe(&one.check(*goal), *goal, format));
            verdicts.collect::<Vec<_>>().join(if format == Format::Text { "\n" } else { "; " })
        }));
        line
    };
    let mut lines = vec![headings.into_iter().map(str::to_owned).collect::<Vec<_>>()];
    lines.extend(rows.iter().map(line));
    for column in (0..lines[0].len()).rev() {
        if lines[1..].iter().all(|line| line[column].is_empty()) {
            lines.iter_mut().for_each(|line| drop(line.remove(column)));
        }
    }
    lines
}

fn describe(Verdict { goal, outcome }: &Verdict, kind: Goal, format: Format) -> String {
    let Some((value, reached)) = *outcome else { return format!("{goal}: not measured") };
    let word = match (reached, format) {
        (true, _) => "reached",
        (false, Format::Text) => "MISSED",
        (false, Format::Markdown) => "**missed**",
    };
    match kind {
        Goal::Value(_) => format!("{goal}: {word}"),
        _ => format!("{goal}: {word} ({})", format_value(value)),
    }
}

fn layout(lines: &[Vec<String>], format: Format) -> String {
    let is_number =
        |column: usize| column > 0 && !["required", "target"].contains(&&*lines[0][column]);
    let columns = 0..lines[0].len();
    if format == Format::Markdown {
        let rule: String = columns.map(|at| if is_number(at) { "--:|" } else { "---|" }).collect();
        let mut text: Vec<_> =
            lines.iter().map(|line| format!("| {} |", line.join(" | "))).collect();
        text.insert(1, format!("|{rule}"));
        return text.join("\n");
    }
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(&lines[0]).add_rows(&lines[1..]);
    for (_, column) in table.column_iter_mut().enumerate().filter(|(at, _)| is_number(*at)) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt()
}

/// One JSON line. `goal`, `value` and `reached` repeat `required`, or else `target`.
pub(super) fn to_json(one: &Measurement, round_trip: Option<(Duration, Duration)>) -> Value {
    let verdict = |verdict: Verdict| {
        let (value, reached) = verdict.outcome.unzip();
        json!({ "goal": verdict.goal, "value": value, "reached": reached })
    };
    let [required, target] =
        [one.row.required, one.row.target].map(|goals| one.check_all(goals).map(verdict));
    let none = || verdict(Verdict { goal: "none".to_owned(), outcome: None });
    let mut line = required.clone().or_else(|| target.clone()).unwrap_or_else(none);
    line["what"] = match round_trip {
        Some((wanted, _)) => {
            json!(format!("{} ({} ms round trip)", one.row.name, wanted.as_millis()))
        }
        None => json!(one.row.name),
    };
    for system in System::ALL {
        line[system.name().to_lowercase()] = json!(one.value(system));
    }
    line["required"] = json!(required);
    line["target"] = json!(target);
    line["rounds"] = json!(one.rounds);
    line["round_trip_ms"] = json!(round_trip.map(|(_, measured)| measured.as_secs_f64() * 1e3));
    line
}

/// Formats a value with about three significant digits.
pub(super) fn format_value(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 || size == 0.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Format, Goal::Times, Kind, Measurement, Section, to_json};
    use crate::compare::goal::{
        System::{Baseline, Bindfs, MooseFs, Plumeria},
        testing::measurement,
    };

    fn appends() -> Measurement {
        let mut one = measurement("appends", Kind::Rate, &[(Plumeria, 800.0), (MooseFs, 400.0)]);
        one.row.required = &[Times(1.5, MooseFs)];
        one.row.target = &[Times(5.0, MooseFs)];
        one
    }

    #[test]
    fn markdown_shows_misses_failures_and_only_the_measured_columns() {
        let mut read = measurement("read", Kind::Cost, &[(Plumeria, 0.5)]);
        read.row.required = &[Times(3.0, Baseline)];
        read.failed = vec![Bindfs];
        let stale = measurement("stale", Kind::Errors, &[(Plumeria, 0.0), (MooseFs, 7.0)]);
        let section = Section { measurements: vec![appends(), stale, read], ..Section::default() };
        let expected = "\
Required figures: 1 of 1 reached.
Targets: 0 of 1 reached.

| workload | Plumeria | MooseFS | bindfs | rounds | required | target |
|---|--:|--:|--:|--:|---|---|
| appends | 800 | 400 |  | 3 | 1.5 x MooseFS: reached (2.00) | 5 x MooseFS: **missed** (2.00) |
| read | 0.50 |  | failed | 3 | 3 x baseline: not measured |  |

| wrong results in all rounds | Plumeria | MooseFS | rounds |
|---|--:|--:|--:|
| stale | 0 | 7 | 3 |
";
        assert_eq!(section.render(Format::Markdown).split_once('\n').unwrap().1, expected);
    }

    #[test]
    fn json_keeps_the_released_keys_and_adds_both_goals() {
        let expected = json!({
            "what": "appends", "plumeria": 800.0, "bindfs": null, "local": null,
            "goal": "1.5 x MooseFS", "value": 2.0, "reached": true,
            "moosefs": 400.0, "baseline": null, "rounds": 3, "round_trip_ms": null,
            "required": { "goal": "1.5 x MooseFS", "value": 2.0, "reached": true },
            "target": { "goal": "5 x MooseFS", "value": 2.0, "reached": false },
        });
        assert_eq!(to_json(&appends(), None), expected);
    }
}
