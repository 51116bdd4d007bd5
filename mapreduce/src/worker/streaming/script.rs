//! Finds the defects of a script that would fail every attempt: CRLF line ends and a missing
//! execute bit.
//!
//! Scripts are inspected only after a failure, because some interpreters accept CRLF.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use world::{Disk, FileKind, OpenMode, Spawn};

/// Bytes of a script in which its first line must end.
const FIRST_LINE_BYTES: u64 = 512;
const SHELLS: [&str; 5] = ["sh", "bash", "dash", "ksh", "zsh"];
/// The exit codes with which shells and `env` report a command that they cannot run.
const CANNOT_RUN: [i32; 2] = [126, 127];

/// Names the defect that explains why `spawn` did not start (`code` is `None`) or failed. Blocks.
pub(super) fn find_defect(disk: &dyn Disk, spawn: &Spawn, code: Option<i32>) -> Option<String> {
    let could_not_run = code.is_none_or(|code| CANNOT_RUN.contains(&code));
    let check = |name: &OsStr| check_executable(disk, spawn, name, could_not_run);
    if !is_shell(spawn.program.as_bytes()) {
        return check(&spawn.program);
    }
    match &spawn.arguments[..] {
        [option, commands, ..] if option == "-c" => {
            let commands = commands.as_bytes().split(|byte| b"|;&\n".contains(byte));
            let programs = commands.filter_map(|command| words(command).next());
            programs.filter(|_| could_not_run).map(OsStr::from_bytes).find_map(check)
        }
        arguments => {
            let script = arguments.iter().find(|word| !word.as_bytes().starts_with(b"-"))?;
            let line = first_line(disk, &spawn.directory.join(script))?;
            line.ends_with(b"\r").then(|| crlf(script))
        }
    }
}

fn check_executable(
    disk: &dyn Disk,
    spawn: &Spawn,
    name: &OsStr,
    could_not_run: bool,
) -> Option<String> {
    let is_executable =
        |path: &&PathBuf| disk.permissions(path).is_ok_and(|mode| mode & 0o111 != 0);
    let files = find_files(disk, spawn, name);
    let Some(path) = files.iter().find(is_executable) else {
        let path = files.first()?.display();
        return Some(format!(
            "{path} is not executable: set its execute bit with `chmod +x`, or ship it with -file"
        ));
    };
    let line = first_line(disk, path)?;
    let command = line.strip_prefix(b"#!")?.strip_suffix(b"\r")?;
    let is_fatal = could_not_run || is_shell(words(command).next()?);
    is_fatal.then(|| crlf(name))
}

/// The regular files that the command `name` may refer to, in the order of `PATH`.
fn find_files(disk: &dyn Disk, spawn: &Spawn, name: &OsStr) -> Vec<PathBuf> {
    let search = spawn.environment.get(OsStr::new("PATH"));
    let search = search.filter(|_| !name.as_bytes().contains(&b'/')).cloned().unwrap_or_default();
    let paths = std::env::split_paths(&search).map(|dir| spawn.directory.join(dir).join(name));
    paths.filter(|path| is_file(disk, path)).collect()
}

fn is_file(disk: &dyn Disk, path: &Path) -> bool {
    disk.stat(path).is_ok_and(|found| found.what == FileKind::File)
}

/// The first line of a regular file, without its LF.
fn first_line(disk: &dyn Disk, path: &Path) -> Option<Vec<u8>> {
    let file = is_file(disk, path).then(|| disk.open(path, OpenMode::Read))?.ok()?;
    let mut line = vec![0; file.size().ok()?.min(FIRST_LINE_BYTES) as usize];
    file.read_exact_at(&mut line, 0).ok()?;
    line.truncate(memchr::memchr(b'\n', &line)?);
    Some(line)
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

fn is_shell(program: &[u8]) -> bool {
    let name = program.rsplit(|byte| *byte == b'/').next().unwrap_or(program);
    SHELLS.iter().any(|shell| shell.as_bytes() == name)
}

fn crlf(name: &OsStr) -> String {
    format!(
        "{} has CRLF (Windows) line ends: convert it with `dos2unix` or `sed -i 's/\\r$//'`",
        name.display()
    )
}
