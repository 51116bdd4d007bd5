//! The file `notify.toml` of a node. It is not in the registry, because it may hold secrets, and no
//! other node may choose a command for this one.

use std::{
    fs::{File, Metadata, Permissions},
    io::ErrorKind,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::Path,
    sync::Once,
    time::Duration,
};

use serde::Deserialize;

use super::hook::Hook;

pub(super) const FILE: &str = "notify.toml";
const DEFAULT_OUTAGE_AFTER: Duration = Duration::from_secs(60);
const DEFAULT_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(300);
const MIN_DURATION: Duration = Duration::from_secs(1);
const MAX_DURATION: Duration = Duration::from_secs(366 * 86_400);

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) hook: Hook,
    /// How long this node must find no majority before it tells that by itself.
    pub(super) outage_after: Duration,
    pub(super) heartbeat: Option<(Hook, Duration)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    command: Option<Vec<String>>,
    webhook: Option<String>,
    format: Option<String>,
    outage_after: Option<String>,
    heartbeat: Option<Heartbeat>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Heartbeat {
    command: Option<Vec<String>>,
    webhook: Option<String>,
    interval: Option<String>,
}

impl Settings {
    /// Reads the file in `dir`, if there is one. Blocks. An error quotes no value of the file.
    pub(super) fn load(dir: &Path) -> Option<Result<Self, String>> {
        let path = dir.join(FILE);
        let text = match read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            text => text.map_err(|error| error.to_string()),
        };
        let parsed = text.and_then(|text| Self::parse(&text));
        Some(parsed.map_err(|problem| format!("cannot use {}: {problem}", path.display())))
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let text = &client::plain_toml(text);
        let stored: Stored = toml::from_str(text).map_err(|error| {
            let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
            format!(
                "line {} is invalid; write `webhook = \"URL\"` or `command = [\"PROGRAM\", \"ARGUMENT\"]`, \
                 and see the guide to events for the other keys",
                before.matches('\n').count() + 1
            )
        })?;
        let heartbeat = stored.heartbeat.map(|Heartbeat { command, webhook, interval }| {
            let interval = duration("interval", interval, DEFAULT_HEARTBEAT_INTERVAL)?;
            Ok::<_, String>((Hook::new(command, webhook, None)?, interval))
        });
        Ok(Self {
            hook: Hook::new(stored.command, stored.webhook, stored.format.as_deref())?,
            outage_after: duration("outage_after", stored.outage_after, DEFAULT_OUTAGE_AFTER)?,
            heartbeat: heartbeat
                .transpose()
                .map_err(|problem| format!("in [heartbeat], {problem}"))?,
        })
    }
}

fn duration(key: &str, text: Option<String>, default: Duration) -> Result<Duration, String> {
    // In the parser's notation, `M` means months.
    let text = text.map(|text| text.replace('M', "m"));
    let parsed = text.map_or(Some(default), |text| humantime::parse_duration(&text).ok());
    let valid = parsed.filter(|it| (MIN_DURATION..=MAX_DURATION).contains(it));
    valid.ok_or_else(|| format!("{key} must be a time from 1s to a year, such as \"5m\""))
}

/// Any user who can write the file chooses a program that this process runs.
fn read(path: &Path) -> std::io::Result<String> {
    if !path.metadata()?.is_file() {
        return Err(std::io::Error::other("it is no regular file"));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if ![0, rustix::process::geteuid().as_raw()].contains(&metadata.uid()) {
        let problem = format!("it belongs to user {}; run this as that user", metadata.uid());
        return Err(std::io::Error::other(problem));
    }
    if metadata.mode() & 0o022 != 0 {
        return Err(std::io::Error::other("other users can change it; give it the mode 600"));
    }
    if metadata.mode() & 0o044 != 0 {
        make_private(path, &file, &metadata);
    }
    client::read_text(file)
}

/// A webhook's URL is a secret. The file is used even if it stays open, since silence would be worse.
fn make_private(path: &Path, file: &File, metadata: &Metadata) {
    static WARNING: Once = Once::new();
    // A service that is another user than the file's owner could no longer read it.
    let directory = path.parent().and_then(|it| it.metadata().ok());
    let is_of_service = directory.is_some_and(|it| it.uid() == metadata.uid());
    let shown = path.display();
    if is_of_service && file.set_permissions(Permissions::from_mode(0o600)).is_ok() {
        tracing::info!("other users could read {shown}; it now has the mode 600");
    } else if metadata.mode() & 0o004 != 0 {
        WARNING.call_once(|| {
            tracing::warn!(
                "other users can read {shown}: give it to the service's user, with the mode 600"
            );
        });
    }
}
