//! Formats the results as tables for a terminal or for Markdown, and as JSON. Reads the Markdown
//! tables back.

use std::time::Duration;

use comfy_table::{CellAlignment, Table, presets};
use serde_json::{Value, json};

use super::{
    results::{Kind, Measurement, System, group_digits},
    sections::Section,
    workloads::WORKLOADS,
};

/// The systems whose figure is bold in Markdown if it is better than Plumeria's.
const PEERS: [System; 5] =
    [System::MooseFs, System::CephFs, System::JuiceFs, System::JuiceFsOnS3, System::Bindfs];

/// The results of one section.
pub(super) struct Report {
    pub(super) section: &'static Section,
    /// Whether all workloads of the section ran.
    pub(super) is_complete: bool,
    /// Sentences that give the size of the input.
    pub(super) sizes: String,
    /// The requested and the measured round trip; `None` on loopback.
    pub(super) round_trip: Option<(Duration, Duration)>,
    pub(super) measurements: Vec<Measurement>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    Markdown,
}

impl Report {
    /// The table of speeds, the wrong results, and the size of the run.
    pub(super) fn render(&self, format: Format) -> String {
        let (errors, speeds): (Vec<_>, Vec<_>) =
            self.measurements.iter().partition(|one| one.row.kind == Kind::Errors);
        let mut lines = Vec::new();
        lines.extend((!errors.is_empty()).then(|| describe_errors(&errors)));
        lines.extend((!self.sizes.is_empty()).then(|| self.sizes.clone()));
        lines.extend(self.round_trip.map(|(_, measured)| {
            format!("The measured round trip is {:.2} ms.", measured.as_secs_f64() * 1e3)
        }));
        let notes: String = lines.into_iter().map(|line| line + "\n").collect();
        format!("{}\n\n{notes}", layout(&cells(&speeds, format), format))
    }
}

/// Reads the figures of the table in `markdown`, which [`Report::render`] wrote.
pub(super) fn parse(markdown: &str) -> Vec<Measurement> {
    let lines = markdown.lines().filter_map(|line| line.strip_prefix('|'));
    let mut lines = lines.map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let heading = lines.next().unwrap_or_default();
    let parse_cell = |(name, cell): (&&str, &&str)| {
        let system = System::ALL.into_iter().find(|system| system.name() == *name)?;
        Some((system, cell.replace(['*', ','], "").parse().ok()?))
    };
    let parse_line = |cells: Vec<&str>| {
        let mut rows = WORKLOADS.iter().flat_map(|workload| workload.rows);
        let row = *rows.find(|row| row.name == cells[0])?;
        let values = heading.iter().zip(&cells).filter_map(parse_cell).collect();
        Some(Measurement { row, values, failed: Vec::new(), rounds: 0 })
    };
    lines.filter_map(parse_line).collect()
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
    table.load_style(presets::NOTHING).set_header(&lines[0]).add_rows(&lines[1..]);
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.trim_fmt()
}

/// One JSON line.
pub(super) fn to_json(one: &Measurement, round_trip: Option<(Duration, Duration)>) -> Value {
    let mut line = json!({});
    line["what"] = match round_trip {
        Some((wanted, _)) => {
            json!(format!("{} ({} ms round trip)", one.row.name, wanted.as_millis()))
        }
        None => json!(one.row.name),
    };
    for system in System::ALL {
        line[system.name().to_lowercase().replace(' ', "_")] = json!(one.value(system));
    }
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

    use super::{Format, Kind, Measurement, Report, parse, to_json};
    use crate::compare::results::{
        System::{Bindfs, Local, MooseFs, Plumeria},
        testing::measurement,
    };
    use crate::compare::sections::SECTIONS;

    fn appends() -> Measurement {
        measurement("appends", Kind::Rate, &[(Plumeria, 8000.0), (MooseFs, 400.0)])
    }

    fn markdown(measurements: Vec<Measurement>) -> String {
        let (section, sizes) = (&SECTIONS[0], String::new());
        Report { section, is_complete: true, sizes, round_trip: None, measurements }
            .render(Format::Markdown)
    }

    #[test]
    fn a_markdown_table_can_be_read_back() {
        let values = [(Plumeria, 0.5), (MooseFs, 12_000.0), (Local, 31.5)];
        let mut rename = measurement("rename, 1/s", Kind::Rate, &values);
        rename.failed = vec![Bindfs];
        let read = parse(&markdown(vec![rename]));
        assert_eq!(read.len(), 1);
        assert_eq!(read[0].values, values);
    }

    #[test]
    fn markdown_shows_losses_failures_and_only_the_measured_columns() {
        let values = [(Plumeria, 0.5), (MooseFs, 0.25), (Local, 0.1)];
        let mut read = measurement("read", Kind::Cost, &values);
        read.failed = vec![Bindfs];
        let stale = measurement("stale reads", Kind::Errors, &[(Plumeria, 0.0), (MooseFs, 7.0)]);
        let expected = "\
| workload | Plumeria | MooseFS | bindfs | local |
|---|--:|--:|--:|--:|
| appends | 8,000 | 400 |  |  |
| read | 0.50 | **0.25** | failed | 0.10 |

Wrong results on Plumeria: none. Wrong results on MooseFS: 7 stale reads.
";
        assert_eq!(markdown(vec![appends(), stale, read]), expected);
    }

    #[test]
    fn json_keeps_the_released_keys() {
        let expected = json!({
            "what": "appends", "plumeria": 8000.0, "bindfs": null, "local": null,
            "moosefs": 400.0, "cephfs": null, "juicefs": null, "juicefs_on_s3": null, "baseline": null,
            "rounds": 3, "round_trip_ms": null,
        });
        assert_eq!(to_json(&appends(), None), expected);
    }
}
