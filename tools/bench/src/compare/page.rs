//! Writes the results into the marked blocks of the benchmarks page, and the chart beside it.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context as _, Result};

use super::{
    CompareOptions, chart,
    results::System,
    table::{Format, Report},
};
use crate::cluster::moosefs;

/// The chart's path, relative to the page.
const CHART: &str = "images/benchmarks.svg";
const BLOCKS: [&str; 2] = ["loopback", "round trip"];

/// Fails if the results could not be written into the page, so that no run is wasted.
pub(super) fn check(path: &Path) -> Result<()> {
    fill(path, [""; 2]).map(drop)
}

pub(super) fn write(path: &Path, report: &Report, run: &str) -> Result<()> {
    let loopback = format!(
        "![Plumeria's speed relative to MooseFS and bindfs]({CHART})\n\n{run}\n\n{}",
        report.loopback.render(Format::Markdown)
    );
    let page = fill(path, [&loopback, &report.delayed.render(Format::Markdown)])?;
    let chart = path.with_file_name(CHART);
    chart.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(&chart, chart::render(report))
        .with_context(|| format!("write {}", chart.display()))?;
    fs::write(path, page).with_context(|| format!("write {}", path.display()))
}

/// Returns the page with new contents in its [`BLOCKS`].
fn fill(path: &Path, contents: [&str; 2]) -> Result<String> {
    let page = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let mut blocks = BLOCKS.iter().zip(contents);
    blocks.try_fold(page, |page, (name, content)| replace_block(&page, name, content))
}

fn replace_block(page: &str, name: &str, content: &str) -> Result<String> {
    let [begin, end] = ["begin", "end"].map(|side| format!("<!-- {side} results: {name} -->"));
    let missing = || format!("the page needs the line `{begin}`, and later `{end}`");
    let (before, rest) = page.split_once(&begin).with_context(missing)?;
    let (_, after) = rest.split_once(&end).with_context(missing)?;
    Ok(format!("{before}{begin}\n\n{content}\n{end}{after}"))
}

/// Describes the machine, the other programs and the size of the run.
pub(super) fn describe_run(options: &CompareOptions, took: Duration) -> String {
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
    let disk = output_of(findmnt.args(["-nfo", "FSTYPE", "-T"]).arg(&options.shared.dir));
    let mut text = format!(
        "Measured in {:.0} min on {machine} with {cores} cores of {cpu}, Linux {kernel} and {disk}.\n\
         The large file has {} MiB.",
        (took.as_secs_f64() / 60.0).ceil(),
        options.shared.mib,
    );
    if !options.without.contains(&System::MooseFs)
        && let Some(version) = moosefs::version()
    {
        text += &format!(" MooseFS is version {version}.");
    }
    if let Some(program) = &options.baseline {
        let version = output_of(Command::new(program).arg("--version"));
        text += &format!(" The baseline is `{version}`.");
    }
    text
}

/// The first line that a command prints.
fn output_of(command: &mut Command) -> String {
    let output = command.output().map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&output).lines().next().unwrap_or("unknown").to_owned()
}

#[cfg(test)]
mod tests {
    use super::{BLOCKS, replace_block};

    #[test]
    fn only_the_named_block_is_replaced() {
        let page = "a\n<!-- begin results: x -->\nold\n<!-- end results: x -->\nb\n";
        let expected = "a\n<!-- begin results: x -->\n\nnew\n\n<!-- end results: x -->\nb\n";
        assert_eq!(replace_block(page, "x", "new\n").unwrap(), expected);
        assert_eq!(replace_block(expected, "x", "new\n").unwrap(), expected);
        assert!(replace_block(page, "y", "new\n").is_err());
    }

    #[test]
    fn the_benchmarks_page_has_every_block() {
        for name in BLOCKS {
            replace_block(include_str!("../../../../docs/benchmarks.md"), name, "").unwrap();
        }
    }
}
