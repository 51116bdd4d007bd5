//! `plumeria version`, `completions` and `manpages`: commands that describe the program itself.

use std::{io::Read as _, path::Path};

use clap::Command;
use client::failure::{Kind, OrFail as _, Outcome};
use serde_json::json;

use crate::{
    args::{self, Completions, Manpages},
    output::{self, Output},
};

/// The title of the manual, by which an earlier page is recognized.
const MANUAL: &str = "Plumeria Manual";
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) fn version(output: Output) -> Outcome {
    output.line(&format!("plumeria {VERSION}"));
    let peers = client::identity::versions();
    let wire::Versions { oldest, newest } = peers.of_files();
    output.line(&format!(
        "wire and disk version {newest} (oldest supported: {oldest} on disk, {} on the wire)",
        peers.oldest
    ));
    output.json(&json!({ "version": VERSION, "format_version": newest.0, "oldest_format_version": oldest.0 }));
    Ok(())
}

pub(crate) fn completions(request: &Completions, output: Output) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(request.shell, &mut args::command(), "plumeria", &mut script);
    let script = String::from_utf8_lossy(&script);
    output.line(script.trim_end());
    output.json(&json!({ "script": script }));
    Ok(())
}

pub(crate) fn manpages(request: &Manpages, output: Output) -> Outcome {
    let dir = request.dir.display();
    let mut command = args::command().disable_help_subcommand(true);
    command.build();
    let written =
        std::fs::create_dir_all(&request.dir).and_then(|()| write(&command, &request.dir));
    let pages = written.or_fail(Kind::Failed, || format!("cannot write manual pages to {dir}"))?;
    output.line(&format!("wrote {} to {dir}", output::count(pages, "manual page")));
    output.json(&json!({ "dir": request.dir.to_string_lossy(), "pages": pages }));
    Ok(())
}

/// Writes the pages of `command` and its visible subcommands. Returns their number.
fn write(command: &Command, dir: &Path) -> std::io::Result<u64> {
    let page = clap_mangen::Man::new(command.clone());
    let page = page.source(format!("plumeria {VERSION}")).manual(MANUAL);
    check_replaceable(&dir.join(page.get_filename()))?;
    page.generate_to(dir)?;
    let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    visible.map(|subcommand| write(subcommand, dir)).chain([Ok(1)]).sum()
}

/// Fails if `path` is a file other than a page that this command has written.
fn check_replaceable(path: &Path) -> std::io::Result<()> {
    if !path.is_file() {
        return Ok(());
    }
    let mut head = Vec::new();
    std::fs::File::open(path)?.take(1024).read_to_end(&mut head)?;
    let is_title = |line: &str| line.starts_with(".TH ") && line.contains(MANUAL);
    if head.is_empty() || String::from_utf8_lossy(&head).lines().any(is_title) {
        return Ok(());
    }
    let shown = path.display();
    Err(std::io::Error::other(format!("{shown} is not a generated page: move it away")))
}
