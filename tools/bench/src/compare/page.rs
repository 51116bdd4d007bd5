//! Writes results into the marked sections of the benchmarks page, and the chart beside it.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result};

use super::{
    CompareOptions, chart,
    results::System,
    sections::SECTIONS,
    table::{self, Format, Report},
};
use crate::cluster::{cephfs, juicefs, moosefs, seaweedfs};

/// The chart's path, relative to the page.
const CHART: &str = "images/benchmarks.svg";

/// Fails if the results could not be written into the page, so that no run is wasted.
pub(super) fn check(path: &Path) -> Result<()> {
    draw_chart(&read(path)?).map(drop)
}

/// Replaces the section of `report`, and redraws the chart.
pub(super) fn write(path: &Path, report: &Report, options: &CompareOptions) -> Result<()> {
    let (table, run) = (report.render(Format::Markdown), describe_run(report, options)?);
    // The heading is between the markers, so that a section without results is invisible.
    let content = format!("## {}\n\n{table}{run}", report.section.title);
    let page = replace_section(&read(path)?, report.section.name, &content)?;
    let chart = path.with_file_name(CHART);
    chart.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(&chart, draw_chart(&page)?).with_context(|| format!("write {}", chart.display()))?;
    fs::write(path, page).with_context(|| format!("write {}", path.display()))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Draws the figures on the page, so that the chart also has the sections of earlier runs.
fn draw_chart(page: &str) -> Result<String> {
    let tables = SECTIONS
        .iter()
        .map(|section| Ok((section.title, table::parse(split(page, section.name)?[1]))));
    Ok(chart::render(&tables.collect::<Result<Vec<_>>>()?))
}

/// Cuts the page at the inner ends of the markers of a section.
fn split<'a>(page: &'a str, name: &str) -> Result<[&'a str; 3]> {
    let [begin, end] = ["begin", "end"].map(|side| format!("<!-- {side} results: {name} -->"));
    let missing = || format!("the page needs the line `{begin}`, and later `{end}`");
    let (before, rest) = page.split_at(page.find(&begin).with_context(missing)? + begin.len());
    let (content, after) = rest.split_at(rest.find(&end).with_context(missing)?);
    Ok([before, content, after])
}

fn replace_section(page: &str, name: &str, content: &str) -> Result<String> {
    let [before, _, after] = split(page, name)?;
    Ok(format!("{before}\n\n{content}\n{after}"))
}

/// Says when and where the section was measured, and with which programs.
fn describe_run(report: &Report, options: &CompareOptions) -> Result<String> {
    let rounds = report.measurements.iter().map(|one| one.rounds);
    let rounds = match (rounds.clone().min().unwrap_or(0), rounds.max().unwrap_or(0)) {
        (1, 1) => "1 round".to_owned(),
        (least, most) if least == most => format!("{most} rounds"),
        (least, most) => format!("{least} to {most} rounds"),
    };
    let date = output_of(Command::new("date").args(["--utc", "+%F"]));
    let program = options.shared.program()?;
    let version_of = |program: &Path| {
        let line = output_of(Command::new(program).arg("--version"));
        line.split(' ').nth(1).map(str::to_owned)
    };
    let describe = |system: System| {
        report.measurements.iter().find_map(|one| one.value(system))?;
        let version = match system {
            System::Plumeria => version_of(&program)?,
            System::Baseline => {
                let baseline = options.baseline.as_ref()?;
                format!("{} (`{}`)", version_of(baseline)?, baseline.file_name()?.display())
            }
            System::MooseFs => moosefs::version()?,
            System::CephFs => cephfs::version()?,
            System::JuiceFs => juicefs::version()?,
            System::JuiceFsOnS3 => return Some(format!("SeaweedFS {}", seaweedfs::version()?)),
            System::Bindfs | System::Local => return None,
        };
        Some(format!("{} {version}", system.name()))
    };
    let versions = System::ALL.into_iter().filter_map(describe).collect::<Vec<_>>().join(", ");
    let machine = describe_machine(&options.shared.dir);
    let tls = if options.no_tls { ", without TLS" } else { "" };
    Ok(format!("Measured on {date} in {rounds}{tls}, on {machine}.\nVersions: {versions}.\n"))
}

/// Describes the processor, the kernel and the file system of `dir`.
fn describe_machine(dir: &Path) -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cpu = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    let is_virtual = cpuinfo.split_whitespace().any(|flag| flag == "hypervisor");
    let machine = if is_virtual { "a virtual machine" } else { "a machine" };
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let uname = rustix::system::uname();
    let release = uname.release().to_string_lossy();
    let kernel = release.split('-').next().unwrap_or_default();
    let mut findmnt = Command::new("findmnt");
    let disk = output_of(findmnt.args(["-nfo", "FSTYPE", "-T"]).arg(dir));
    format!("{machine} with {cores} cores of {cpu}, Linux {kernel} and {disk}")
}

/// The first line that a command prints.
fn output_of(command: &mut Command) -> String {
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().next().unwrap_or("unknown").to_owned()
}

#[cfg(test)]
mod tests {
    use super::{draw_chart, replace_section};

    #[test]
    fn only_the_named_section_is_replaced() {
        let page = "a\n<!-- begin results: x -->\nold\n<!-- end results: x -->\nb\n";
        let expected = "a\n<!-- begin results: x -->\n\nnew\n\n<!-- end results: x -->\nb\n";
        assert_eq!(replace_section(page, "x", "new\n").unwrap(), expected);
        assert_eq!(replace_section(expected, "x", "new\n").unwrap(), expected);
        assert!(replace_section(page, "y", "new\n").is_err());
    }

    #[test]
    fn the_benchmarks_page_has_every_section() {
        let chart = draw_chart(include_str!("../../../../docs/benchmarks.md")).unwrap();
        assert!(chart.contains("relative to MooseFS"));
    }
}
