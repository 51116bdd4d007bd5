//! Arranges `--help`: the commands under headings, and CLUSTER in brackets where it has a default.

use std::fmt::Write as _;

use clap::Command;

use super::cluster_default::is_always_destructive;

const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Everyday",
        &[
            "dev", "stop", "mount", "umount", "status", "versions", "undelete", "usage",
            "snapshot", "quota", "sync",
        ],
    ),
    ("Jobs and services", &["mr", "hadoop", "volume", "backup", "s3", "csi"]),
    ("Machines", &["init", "join", "run", "token", "node", "disk", "cert", "reload"]),
    (
        "Monitoring",
        &[
            "health",
            "acknowledge",
            "events",
            "notify",
            "top",
            "dashboard",
            "doctor",
            "info",
            "locks",
            "sessions",
            "bench",
        ],
    ),
    ("Checks and repair", &["fsck", "recover", "crash-test"]),
    ("Internals", &["server", "raft", "registry", "coordinator", "block", "worker"]),
    ("This program", &["version", "completions", "manpages", "help"]),
];

/// Changes only the help of `program`.
pub(super) fn arrange(program: Command) -> Command {
    let mut built = program.clone();
    built.build();
    let template = template(&built);
    bracket_cluster(program, &built, "").help_template(template)
}

fn template(built: &Command) -> String {
    let (heading, name) = (built.get_styles().get_header(), built.get_styles().get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _ = writeln!(text, "\n{heading}{title}:{heading:#}");
        for command in names.iter().filter_map(|name| built.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(text, "  {name}{:12}{name:#} {about}", command.get_name());
        }
    }
    format!("{text}\n{heading}Options:{heading:#}\n{{options}}\n")
}

/// clap requires a positional argument that a required one follows, so only the usage line can show
/// that CLUSTER is optional.
fn bracket_cluster(mut command: Command, built: &Command, path: &str) -> Command {
    let is_required = |it: &clap::Arg| it.get_id() == "cluster" && it.is_required_set();
    if built.get_positionals().any(is_required) && !is_always_destructive(path) {
        let usage = built.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ").replace("<CLUSTER>", "[CLUSTER]");
        command = command.override_usage(usage);
    }
    command.mut_subcommands(|subcommand| {
        let name = subcommand.get_name().to_owned();
        match built.find_subcommand(&name) {
            Some(built) => bracket_cluster(subcommand, built, format!("{path} {name}").trim()),
            None => subcommand,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::GROUPS;

    #[test]
    fn every_command_is_under_one_heading() {
        let mut program = crate::args::command();
        program.build();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.to_vec()).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
