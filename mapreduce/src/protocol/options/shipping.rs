//! Ships the programs and scripts that a job's commands name, so that they need no `-file`.

use super::FileToShip;
use crate::protocol::streaming::{
    CommandLine, Streaming,
    scripts::{file_name, is_script, simple_commands},
};

/// Tells whether a path is a regular file that the submitter can read.
pub(super) type IsFile<'a> = &'a dyn Fn(&str) -> bool;

/// The programs that run the script among their arguments. A version may follow the name.
const INTERPRETERS: [&str; 13] = [
    "python", "pypy", "uv", "ruby", "perl", "Rscript", "node", "sh", "bash", "awk", "gawk", "mawk",
    "sed",
];

/// Adds what the commands run by a relative path to `give`, which has the user's own choice of files.
pub(super) fn ship_all(programs: &mut Streaming, give: &mut Vec<FileToShip>, is_file: IsFile<'_>) {
    let given = give.len();
    // These come first because they need their own names. The others can take any name.
    ship_scripts_in_working_directory(programs, give, is_file);
    let Streaming { mapper, combiner, reducer, map_debug, reduce_debug, .. } = programs;
    for command in [mapper, combiner, reducer, map_debug, reduce_debug].into_iter().flatten() {
        ship_program(command, give, given, is_file);
        if let Some(script) = interpreted_script(command)
            && !is_in_working_directory(script)
            && !script.starts_with('/')
            && !leads_into(&give[..given], script)
            && is_file(script)
        {
            *script = format!("./{}", ship(script, give));
        }
    }
}

fn is_in_working_directory(path: &str) -> bool {
    !path.trim_start_matches("./").contains('/')
}

/// Ships the scripts in commands such as `python3 map.py`, which stay as they are.
fn ship_scripts_in_working_directory(
    programs: &Streaming,
    give: &mut Vec<FileToShip>,
    is_file: IsFile<'_>,
) {
    let search = programs.environment.get("PATH").cloned().or_else(|| std::env::var("PATH").ok());
    let search = search.unwrap_or_default();
    // A shipped program would hide the one that the workers find on their `PATH`.
    let is_installed = |name: &str| {
        search.split(':').any(|dir| dir.starts_with('/') && is_file(&format!("{dir}/{name}")))
    };
    let commands = programs.commands().chain(&programs.map_debug).chain(&programs.reduce_debug);
    for (word, is_program) in commands.flat_map(words_that_run) {
        let is_wanted = match word.starts_with("./") {
            true => is_program || is_script(word),
            false => is_script(word) && !(is_program && is_installed(word)),
        };
        if is_in_working_directory(word) && is_wanted && !leads_into(give, word) && is_file(word) {
            ship(word, give);
        }
    }
}

/// Makes a command run the shipped copy of its program. A program that is named by a relative path
/// is shipped for that purpose, unless it lies inside a shipped directory or archive. The first `given`
/// files are the user's own choice, and stand in for a program of their name that does not exist.
fn ship_program(
    command: &mut CommandLine,
    give: &mut Vec<FileToShip>,
    given: usize,
    is_file: IsFile<'_>,
) {
    let Some(program) = command.first_mut() else { return };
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
    let is_given = give[..given].iter().any(|file| file.name == name) && !is_file(program);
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
    use crate::protocol::options::{self, Options};

    /// Parses `words` in a directory that has `files`.
    fn parse<'a>(files: &[&str], words: impl Iterator<Item = &'a str>) -> Options {
        let words = ["-input", "a", "-output", "b"].into_iter().chain(words);
        let words: Vec<_> = words.map(Into::into).collect();
        let is_file = |path: &str| files.contains(&path.trim_start_matches("./"));
        options::parse(&words, &is_file).unwrap()
    }

    #[test]
    fn each_command_runs_the_file_that_it_names() {
        let paths = ["map.py", "./map.py", "src/map.py", "./lib/map.py", "_map.py"];
        let forms: Vec<_> =
            paths.iter().flat_map(|path| [(*path).to_owned(), format!("python3 {path}")]).collect();
        let files = paths.map(|path| path.trim_start_matches("./"));
        for index in 0..forms.len().pow(3) {
            let typed = [0, 1, 2].map(|at| &*forms[index / forms.len().pow(at) % forms.len()]);
            let words = ["-mapper", typed[0], "-combiner", typed[1], "-reducer", typed[2]];
            let options = parse(&files, words.into_iter());
            for (typed, command) in typed.iter().zip(options.spec.streaming().unwrap().commands()) {
                let name = command.last().unwrap().trim_start_matches("./");
                let found = options.give.iter().filter(|file| file.name == name);
                let found: Vec<_> = found.map(|it| it.path.trim_start_matches("./")).collect();
                let named = typed.trim_start_matches("python3 ").trim_start_matches("./");
                assert_eq!(found, [named], "{typed} in {words:?}");
            }
        }
    }

    #[test]
    fn scripts_are_shipped_and_other_words_are_not() {
        let files = ["map.py", "src/map.py", "lib/map.py", "/opt/map.py", "data", "cat", "tool"];
        for (options, mapper, shipped, runs) in [
            ("", "python3 map.py", "map.py", "python3 map.py"),
            ("", "map.py", "map.py", "map.py"),
            ("", "env A=1 python3 -u ./map.py", "./map.py", "env A=1 python3 -u ./map.py"),
            ("", "python3.11 -u src/map.py", "src/map.py", "python3.11 -u ./map.py"),
            ("-file src/map.py", "python3 map.py", "src/map.py", "python3 map.py"),
            ("-file src/map.py", "python3 src/map.py", "src/map.py", "python3 ./map.py"),
            ("-file lib/map.py", "src/map.py", "lib/map.py src/map.py", "./_map.py"),
            ("-file lib/map.py", "absent/map.py", "lib/map.py", "./map.py"),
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
                "lib/map.py src/map.py",
                "python3 ./map.py",
            ),
            ("-combiner ./map.py", "src/map.py", "./map.py src/map.py", "./_map.py"),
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
            let options = parse(&files, options.split_whitespace().chain(["-mapper", mapper]));
            let paths: Vec<_> = options.give.iter().map(|file| file.path.as_str()).collect();
            let names: std::collections::BTreeSet<_> =
                options.give.iter().map(|it| &it.name).collect();
            assert_eq!(names.len(), paths.len(), "{mapper}");
            let command = options.spec.streaming().unwrap().mapper.as_ref().unwrap().join(" ");
            assert_eq!((paths.join(" ").as_str(), command.as_str()), (shipped, runs));
        }
    }
}
