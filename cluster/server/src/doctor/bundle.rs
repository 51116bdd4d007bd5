//! The support bundle: a ZIP archive of the checks, the status, metrics, configuration and logs.
//!
//! Files are chosen by what they are, never by what they are not, so a key or a foreign file beside
//! the configuration is not included. Configuration is parsed and written again, which drops its
//! comments. Tokens and keys in any text are replaced.

use std::{
    fs::File,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use client::{
    config::{self, Client},
    failure::{Kind, OrFail as _, Outcome},
};
use runtime::{logs, reporting::VERSION};
use serde::{Serialize, de::DeserializeOwned};
use world::procfs;
use zip::{ZipWriter, write::SimpleFileOptions};

/// How much of the end of each log is included.
const LOG_TAIL_BYTES: u64 = 1 << 20;
/// How the names of this program's logs begin.
const LOG_PREFIXES: [&str; 5] = ["dev.", "mount-", "coordinator-", "block-", "worker-"];
const REDACTED: &str = "[redacted]";

/// Writes `entries`, and what this machine has about `cluster`, to the new file `path`. Returns the
/// names in the archive.
pub fn write(
    path: &Path,
    cluster: Option<&Path>,
    mut entries: Vec<(String, String)>,
) -> Outcome<Vec<String>> {
    entries.push(("system.txt".to_owned(), system()));
    let client_file = cluster.and_then(|name| Some(Client::locate(name).ok()?.0));
    let config_dir =
        client_file.and_then(|file| Some(std::path::absolute(file).ok()?.parent()?.to_owned()));
    for (name, file) in config_dir.iter().flat_map(|dir| files_in(dir)) {
        entries.extend(configuration(&name, &file).map(|text| (format!("config/{name}"), text)));
    }
    for (number, dir) in config_dir.into_iter().chain(logs::fallbacks()).enumerate() {
        for (name, file) in files_in(&dir) {
            entries.extend(log(&name, &file).map(|text| (format!("logs/{number}/{name}"), text)));
        }
    }
    entries.extend(journal().map(|text| ("logs/journal.txt".to_owned(), text)));
    let cannot = || format!("cannot write the bundle {}", path.display());
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let archived = archive(file.or_fail(Kind::Failed, cannot)?, &entries);
    archived.inspect_err(|_| drop(std::fs::remove_file(path))).or_fail(Kind::Failed, cannot)?;
    Ok(entries.into_iter().map(|(name, _)| name).collect())
}

fn archive(
    file: File,
    entries: &[(String, String)],
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let mut zip = ZipWriter::new(file);
    for (name, text) in entries {
        zip.start_file(name, SimpleFileOptions::default())?;
        zip.write_all(redact(text).as_bytes())?;
    }
    Ok(zip.finish()?.sync_all()?)
}

/// The names and paths of the regular files in `dir`. Symbolic links are left out.
fn files_in(dir: &Path) -> Vec<(String, PathBuf)> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    files.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path()))).collect()
}

fn configuration(name: &str, file: &Path) -> Option<String> {
    fn rewrite<T: DeserializeOwned + Serialize>(file: &Path) -> Option<String> {
        toml::to_string(&config::read::<T>(file).ok()?).ok()
    }
    name.strip_suffix(".toml")?;
    rewrite::<Client>(file)
        .or_else(|| rewrite::<config::Coordinator>(file))
        .or_else(|| rewrite::<config::Block>(file))
        .or_else(|| rewrite::<config::Worker>(file))
}

fn log(name: &str, file: &Path) -> Option<String> {
    name.strip_suffix(".1").unwrap_or(name).strip_suffix(".log")?;
    LOG_PREFIXES.iter().find(|prefix| name.starts_with(*prefix))?;
    let (mut file, mut tail) = (File::open(file).ok()?, Vec::new());
    let start = file.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(start)).ok()?;
    file.take(LOG_TAIL_BYTES).read_to_end(&mut tail).ok()?;
    let text = String::from_utf8_lossy(&tail);
    // A token in a cut line would have lost the prefix by which it is recognized.
    Some(if start > 0 { text.split_once('\n')?.1.to_owned() } else { text.into_owned() })
}

/// The logs of the systemd units.
fn journal() -> Option<String> {
    Path::new("/run/systemd/system").is_dir().then_some(())?;
    let arguments = ["10", "journalctl", "--unit=plumeria*", "--lines=10000", "--no-pager"];
    let output = Command::new("timeout").args(arguments).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn system() -> String {
    let mut text = format!("plumeria {}\n", VERSION);
    let files = ["version", "loadavg", "meminfo", "self/limits"].map(procfs::path);
    for file in files.into_iter().chain(["/etc/os-release".into()]) {
        let content = std::fs::read_to_string(&file).unwrap_or_default();
        text += &format!("\n# {}\n{content}", file.display());
    }
    // The options of other file systems may hold passwords.
    let mounts = procfs::Task::own().text("mounts").unwrap_or_default();
    let own: Vec<&str> = mounts.lines().filter(|line| line.contains("fuse.plumeria ")).collect();
    text + "\n# mounts\n" + &own.join("\n")
}

/// Replaces join tokens and PEM blocks.
fn redact(text: &str) -> String {
    let is_token = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let without_tokens = replace_from(text, "plm1-", |rest| rest.trim_start_matches(is_token));
    replace_from(&without_tokens, "-----BEGIN ", |rest| {
        rest.find("-----END ").map_or("", |end| &rest[end..])
    })
}

/// Replaces each `start` and what follows it, up to the remainder that `skip` returns.
fn replace_from(text: &str, start: &str, skip: impl Fn(&str) -> &str) -> String {
    let mut parts = text.split(start);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |done, part| done + REDACTED + skip(part))
}

#[cfg(test)]
mod tests {
    #[test]
    fn tokens_and_keys_are_redacted() {
        let text = "join plm1-Ab_c-9 now\n-----BEGIN PRIVATE KEY-----\nsecret\n-----END PRIVATE KEY-----\n\
                    and -----BEGIN EC PRIVATE KEY-----\ncut off";
        let expected = "join [redacted] now\n[redacted]-----END PRIVATE KEY-----\nand [redacted]";
        assert_eq!(super::redact(text), expected);
    }
}
