//! Formats the results as tables for a terminal or for Markdown, and as JSON.

use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use serde_json::{Value, json};

use super::results::{Kind, Measurement, System};
use crate::tree::Tree;

/// The systems whose figure is bold in Markdown if it is better than Plumeria's.
const PEERS: [System; 2] = [System::MooseFs, System::Bindfs];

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
    /// The size of the run, the table of speeds, and the wrong results.
    pub(super) fn render(&self, format: Format) -> String {
        if self.measurements.is_empty() {
            return "This run did not include these workloads.\n".to_owned();
        }
        let (errors, speeds): (Vec<_>, Vec<_>) =
            self.measurements.iter().partition(|one| one.row.kind == Kind::Errors);
        let mut text =
            format!("{}\n\n{}\n", self.summary(), layout(&cells(&speeds, format), format));
        if !errors.is_empty() {
            text += &format!("\n{}\n", describe_errors(&errors));
        }
        text
    }

    fn summary(&self) -> String {
        let network = self.round_trip.map_or("On loopback".to_owned(), |(_, measured)| {
            format!("With a measured round trip of {:.2} ms", measured.as_secs_f64() * 1e3)
        });
        format!(
            "{network}, with {} small files and a source tree of {} files and {} MB.",
            group_digits(&self.files.to_string()),
            group_digits(&self.tree.files.to_string()),
            self.tree.bytes.div_ceil(1_000_000)
        )
    }
}

/// A sentence for each system, with its wrong results in all rounds.
fn describe_errors(rows: &[&Measurement]) -> String {
    let describe = |system: System| {
        let counts: Vec<_> =
            rows.iter().filter_map(|one| Some((one.value(system)?, one.row.name))).collect();
        let wrong = counts.iter().filter(|(count, _)| *count > 0.0);
        let wrong: Vec<_> = wrong.map(|(count, name)| format!("{count:.0} {name}")).collect();
        let wrong = if wrong.is_empty() { "none".to_owned() } else { wrong.join("; ") };
        (!counts.is_empty()).then(|| format!("Wrong results on {}: {wrong}.", system.name()))
    };
    System::ALL.into_iter().filter_map(describe).collect::<Vec<_>>().join(" ")
}

/// The heading and the rows of a table. Only the terminal shows the number of rounds.
fn cells(rows: &[&Measurement], format: Format) -> Vec<Vec<String>> {
    let mut systems = System::ALL.to_vec();
    systems.retain(|system| rows.iter().any(|one| !cell(one, *system, format).is_empty()));
    let mut heading = vec!["workload".to_owned()];
    heading.extend(systems.iter().map(|system| system.name().to_owned()));
    heading.extend((format == Format::Text).then(|| "rounds".to_owned()));
    let mut lines = vec![heading];
    for one in rows {
        let mut line = vec![one.row.name.to_owned()];
        line.extend(systems.iter().map(|system| cell(one, *system, format)));
        line.extend((format == Format::Text).then(|| one.rounds.to_string()));
        lines.push(line);
    }
    lines
}

fn cell(one: &Measurement, system: System, format: Format) -> String {
    let Some(value) = one.value(system) else {
        return if one.failed.contains(&system) { "failed" } else { "" }.to_owned();
    };
    let text = group_digits(&format_value(value));
    let is_loss = PEERS.contains(&system) && one.speed(system).is_some_and(|speed| speed < 1.0);
    if is_loss && format == Format::Markdown { format!("**{text}**") } else { text }
}

fn layout(lines: &[Vec<String>], format: Format) -> String {
    if format == Format::Markdown {
        let mut text: Vec<_> =
            lines.iter().map(|line| format!("| {} |", line.join(" | "))).collect();
        text.insert(1, format!("|---|{}", "--:|".repeat(lines[0].len() - 1)));
        return text.join("\n");
    }
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(&lines[0]).add_rows(&lines[1..]);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt()
}

/// One JSON line.
pub(super) fn to_json(one: &Measurement, round_trip: Option<(Duration, Duration)>) -> Value {
    // Releases printed these keys. They remain, with the values of a row that had no goal.
    let mut line =
        json!({ "goal": "none", "value": null, "reached": null, "required": null, "target": null });
    line["what"] = match round_trip {
        Some((wanted, _)) => {
            json!(format!("{} ({} ms round trip)", one.row.name, wanted.as_millis()))
        }
        None => json!(one.row.name),
    };
    for system in System::ALL {
        line[system.name().to_lowercase()] = json!(one.value(system));
    }
    line["rounds"] = json!(one.rounds);
    line["round_trip_ms"] = json!(round_trip.map(|(_, measured)| measured.as_secs_f64() * 1e3));
    line
}

/// Separates the thousands of a whole number with commas. Other text is unchanged.
fn group_digits(number: &str) -> String {
    if number.len() <= 3 || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return number.to_owned();
    }
    let (thousands, rest) = number.split_at(number.len() - 3);
    format!("{},{rest}", group_digits(thousands))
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

    use super::{Format, Kind, Measurement, Section, to_json};
    use crate::compare::results::{
        System::{Bindfs, Local, MooseFs, Plumeria},
        testing::measurement,
    };

    fn appends() -> Measurement {
        measurement("appends", Kind::Rate, &[(Plumeria, 8000.0), (MooseFs, 400.0)])
    }

    #[test]
    fn markdown_shows_losses_failures_and_only_the_measured_columns() {
        let values = [(Plumeria, 0.5), (MooseFs, 0.25), (Local, 0.1)];
        let mut read = measurement("read", Kind::Cost, &values);
        read.failed = vec![Bindfs];
        let stale = measurement("stale reads", Kind::Errors, &[(Plumeria, 0.0), (MooseFs, 7.0)]);
        let section = Section { measurements: vec![appends(), stale, read], ..Section::default() };
        let expected = "
| workload | Plumeria | MooseFS | bindfs | local |
|---|--:|--:|--:|--:|
| appends | 8,000 | 400 |  |  |
| read | 0.50 | **0.25** | failed | 0.10 |

Wrong results on Plumeria: none. Wrong results on MooseFS: 7 stale reads.
";
        assert_eq!(section.render(Format::Markdown).split_once('\n').unwrap().1, expected);
    }

    #[test]
    fn json_keeps_the_released_keys() {
        let expected = json!({
            "what": "appends", "plumeria": 8000.0, "bindfs": null, "local": null,
            "moosefs": 400.0, "baseline": null, "rounds": 3, "round_trip_ms": null,
            "goal": "none", "value": null, "reached": null, "required": null, "target": null,
        });
        assert_eq!(to_json(&appends(), None), expected);
    }
}
