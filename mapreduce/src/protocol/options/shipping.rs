//! Ships the programs and scripts that a job's commands name, so that they need no `-file`.

use super::{FileToShip, Options};
use crate::protocol::{
    spec::Program,
    streaming::{
        CommandLine, Streaming,
        scripts::{file_name, is_script, simple_commands},
    },
};

/// The programs that run the script among their arguments. A version may follow the name.
const INTERPRETERS: [&str; 13] = [
    "python", "pypy", "uv", "ruby", "perl", "Rscript", "node", "sh", "bash", "awk", "gawk", "mawk",
    "sed",
];

/// Makes a command run the shipped copy of its program. A program that is named by a relative path
/// is shipped for that purpose, unless it lies inside a shipped directory or archive. The first `given`
/// files are the user's own choice, and take precedence.
pub(super) fn ship_program(
    command: &mut Option<CommandLine>,
    give: &mut Vec<FileToShip>,
    given: usize,
) {
    let Some(program) = command.as_mut().and_then(|words| words.first_mut()) else { return };
    if program.starts_with('/') {
        if let Some(file) = give.iter().find(|file| file.path == *program && !file.archive) {
            *program = format!("./{}", file.name);
        }
        return;
    }
    if !program.contains('/') || leads_into(&give[..given], program) {
        return;
    }
    let name = file_name(program);
    let is_given = give[..given].iter().any(|file| file.name == name);
    *program = format!("./{}", if is_given { name.to_owned() } else { ship(program, give) });
}

/// Whether the first component of a relative `path` is the name of one of `files`.
fn leads_into(files: &[FileToShip], path: &str) -> bool {
    let first = path.trim_start_matches("./").split('/').next();
    files.iter().any(|file| Some(file.name.as_str()) == first)
}

/// Ships `path` unless that is done, and returns its name. Two files never share one.
fn ship(path: &str, give: &mut Vec<FileToShip>) -> String {
    let is_it =
        |file: &&FileToShip| file.path.trim_start_matches("./") == path.trim_start_matches("./");
    if let Some(file) = give.iter().filter(|file| !file.archive).find(is_it) {
        return file.name.clone();
    }
    let mut name = file_name(path).to_owned();
    while give.iter().any(|file| file.name == name) {
        name.insert(0, '_');
    }
    give.push(FileToShip { path: path.to_owned(), name: name.clone(), archive: false });
    name
}

/// Ships the scripts that the commands run by a relative path, as in `python3 map.py`. `is_file` tells
/// whether a path is a regular file that the submitter can read.
pub fn ship_scripts(options: &mut Options, is_file: impl Fn(&str) -> bool) {
    let Options { spec, give, .. } = options;
    let Program::Streaming(programs) = &mut spec.program else { return };
    let Streaming { mapper, combiner, reducer, map_debug, reduce_debug, environment, .. } =
        &mut **programs;
    let search = environment.get("PATH").cloned().or_else(|| std::env::var("PATH").ok());
    let search = search.unwrap_or_default();
    // A shipped program would hide the one that the workers find on their `PATH`.
    let is_installed = |name: &str| {
        search.split(':').any(|dir| dir.starts_with('/') && is_file(&format!("{dir}/{name}")))
    };
    let mut commands: Vec<_> =
        [mapper, combiner, reducer, map_debug, reduce_debug].into_iter().flatten().collect();
    for (word, is_program) in commands.iter().flat_map(|command| words_that_run(command)) {
        let is_here = !word.strip_prefix("./").unwrap_or(word).contains('/');
        let is_wanted = match word.starts_with("./") {
            true => is_program || is_script(word),
            false => is_script(word) && !(is_program && is_installed(word)),
        };
        if is_here && is_wanted && !leads_into(give, word) && is_file(word) {
            ship(word, give);
        }
    }
    // A script in another directory changes its path, so these come last, and may get another name.
    for script in commands.iter_mut().filter_map(|command| interpreted_script(command)) {
        let is_elsewhere =
            script.trim_start_matches("./").contains('/') && !script.starts_with('/');
        if is_elsewhere && !leads_into(give, script) && is_file(script) {
            *script = format!("./{}", ship(script, give));
        }
    }
}

fn is_interpreter(word: &str) -> bool {
    INTERPRETERS
        .contains(&file_name(word).trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'))
}

/// The programs of a command and the arguments of its interpreters, each with whether it is a program.
/// A word that has occurred in another role is left out, because the command may create that file.
fn words_that_run(command: &CommandLine) -> Vec<(&str, bool)> {
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for words in simple_commands(command) {
        let program =
            words.iter().position(|word| !word.contains('=') && !["env", "exec"].contains(word));
        let interpreter = words.iter().position(|word| is_interpreter(word));
        for (index, word) in words.into_iter().enumerate() {
            let is_program = program == Some(index);
            if !is_program && interpreter.is_none_or(|interpreter| index < interpreter) {
                others.push(word.trim_start_matches("./"));
            } else if !others.contains(&word.trim_start_matches("./")) {
                found.push((word, is_program));
            }
        }
    }
    found
}

/// The script in a command such as `python3 -u src/map.py`.
fn interpreted_script(command: &mut CommandLine) -> Option<&mut String> {
    let (program, arguments) = command.split_first_mut()?;
    let script = arguments.iter_mut().find(|word| !word.starts_with('-'))?;
    (is_interpreter(program) && is_script(script)).then_some(script)
}

#[cfg(test)]
mod tests {
    use super::ship_scripts;

    #[test]
    fn scripts_are_shipped_and_other_words_are_not() {
        let files = ["map.py", "src/map.py", "lib/map.py", "/opt/map.py", "data", "cat", "tool"];
        let is_file = |path: &str| files.contains(&path.trim_start_matches("./"));
        for (options, mapper, shipped, runs) in [
            ("", "python3 map.py", "map.py", "python3 map.py"),
            ("", "map.py", "map.py", "map.py"),
            ("", "env A=1 python3 -u ./map.py", "./map.py", "env A=1 python3 -u ./map.py"),
            ("", "python3.11 -u src/map.py", "src/map.py", "python3.11 -u ./map.py"),
            ("-file src/map.py", "python3 map.py", "src/map.py", "python3 map.py"),
            ("-file src/map.py", "python3 src/map.py", "src/map.py", "python3 ./map.py"),
            ("-file src", "python3 src/map.py", "src", "python3 src/map.py"),
            (
                "-D plumeria.shell=true",
                "./tool|./map.py",
                "./tool ./map.py",
                "sh -c ./tool|./map.py",
            ),
            ("-cmdenv PATH=/opt", "map.py", "", "map.py"),
            ("-cmdenv PATH=/opt", "python3 map.py", "map.py", "python3 map.py"),
            (
                "-reducer src/map.py",
                "python3 lib/map.py",
                "src/map.py lib/map.py",
                "python3 ./_map.py",
            ),
            ("-combiner ./map.py", "src/map.py", "src/map.py ./map.py", "./map.py"),
            ("-reducer map.py", "python3 src/map.py", "map.py src/map.py", "python3 ./_map.py"),
            (
                "-D plumeria.shell=true",
                "echo a >map.py; python3 map.py",
                "",
                "sh -c echo a >map.py; python3 map.py",
            ),
            ("", "grep map.py", "", "grep map.py"),
            ("", "grep src/map.py", "", "grep src/map.py"),
            ("", "cat ./data data absent.py", "", "cat ./data data absent.py"),
        ] {
            let line = format!("-input a -output b {options} -mapper");
            let words: Vec<_> = line.split_whitespace().chain([mapper]).map(Into::into).collect();
            let mut options = crate::streaming_options(&words).unwrap();
            ship_scripts(&mut options, is_file);
            let paths: Vec<_> = options.give.iter().map(|file| file.path.as_str()).collect();
            let names: std::collections::BTreeSet<_> =
                options.give.iter().map(|it| &it.name).collect();
            assert_eq!(names.len(), paths.len(), "{mapper}");
            let command = options.spec.streaming().unwrap().mapper.as_ref().unwrap().join(" ");
            assert_eq!((paths.join(" ").as_str(), command.as_str()), (shipped, runs));
        }
    }
}
