//! `plumeria version`, `completions` and `manpages`: commands that describe the program itself.

use std::path::Path;

use clap::Command;
use serde_json::json;

use crate::{
    args::{self, Completions, Manpages},
    failure::{Kind, OrFail as _, Outcome},
    output::{self, Output},
};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) fn version(output: Output) -> Outcome {
    output.line(&format!("plumeria {VERSION}"));
    output.json(&json!({ "version": VERSION }));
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
    page.source(format!("plumeria {VERSION}")).manual("Plumeria Manual").generate_to(dir)?;
    let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    visible.map(|subcommand| write(subcommand, dir)).chain([Ok(1)]).sum()
}
