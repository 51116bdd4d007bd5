//! Checks that the command reference lists every visible command and flag.

use std::sync::LazyLock;

use clap::Command;

static REFERENCE: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("../docs/reference/commands.md").unwrap());

/// The table rows whose first cell names `path`, such as `server add`.
fn rows(path: &str) -> Vec<&'static str> {
    let names_path = |line: &&str| {
        let cell = line.strip_prefix("| ").and_then(|row| row.split(" | ").next());
        let mut rests = cell.unwrap_or_default().split('`').filter_map(|s| s.strip_prefix(path));
        rests.any(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    let commands = REFERENCE.split("\n## JSON output").next().unwrap();
    commands.lines().filter(names_path).collect()
}

fn mentions(row: &str, flag: &str) -> bool {
    row.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').any(|word| word == flag)
}

fn find_missing(command: &Command, parent: &str, missing: &mut Vec<String>) {
    let path = format!("{parent} {}", command.get_name()).trim().to_owned();
    let mut own_rows = rows(&path);
    if own_rows.is_empty() && !command.has_subcommands() {
        missing.push(path.clone());
    }
    // The built-in jobs share most of their flags, which have a table of their own.
    if parent == "mr run" {
        own_rows.extend(REFERENCE.lines().filter(|line| line.starts_with("| `--")));
    }
    for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
        let long = argument.get_long().map(|long| format!("--{long}"));
        if let Some(flag) = long.or(argument.get_short().map(|short| format!("-{short}")))
            && !own_rows.iter().any(|row| mentions(row, &flag))
        {
            missing.push(format!("{path} {flag}"));
        }
    }
    for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        find_missing(subcommand, &path, missing);
    }
}

#[test]
fn reference_lists_every_command_and_flag() {
    let program = super::command();
    let global = program.get_arguments().filter_map(|argument| argument.get_long());
    let mut missing: Vec<String> =
        global.map(|long| format!("--{long}")).filter(|flag| rows(flag).is_empty()).collect();
    for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
        find_missing(command, "", &mut missing);
    }
    assert!(missing.is_empty(), "docs/reference/commands.md lacks:\n{}", missing.join("\n"));
}
