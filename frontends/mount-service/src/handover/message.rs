//! The messages between two daemons, the commands `reload` and `umount`, and a mount's supervisor.
//!
//! The processes may run different releases. Never rename or remove a message or a field, and give
//! each new field a default.

use std::time::Duration;

use client::{VolumeRef, config::Client};
use serde::{Deserialize, Serialize};

use crate::options::MountOptions;

/// See the table in [`super`] for the order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Message {
    /// Asks a daemon to start its successor. The answer is `Reloaded` or `Refused`.
    Reload {
        timeout: Duration,
    },
    Reloaded {
        pid: u32,
        version: String,
        old_pid: u32,
        old_version: String,
        pause: Duration,
    },
    /// Ends any exchange.
    Refused {
        reason: String,
    },
    TakeOver(TakeOver),
    Offer(Offer),
    Ready,
    /// Has the FUSE device, and a [`mount::handover::MountState`] as its payload.
    State,
    Prepared,
    /// Has the socket to the supervisor, if there is one.
    Go,
    /// Without `has_locks`, the new daemon continues as after a lost session.
    Serving {
        has_locks: bool,
    },
    /// Tells the supervisor which process serves the mount from now on.
    Replaced {
        pid: u32,
    },
    /// Tells the supervisor that no daemon follows.
    Exited {
        error: Option<String>,
    },
    /// Asks for the result of the last write-back. The answer is `Watching`, and later `Unmounted`.
    Watch,
    Watching,
    /// Follows the unmount. It asks a daemon that keeps running to write back and send `Unmounted`.
    WriteBack,
    /// `loss` says why changes may be unsaved.
    Unmounted {
        loss: Option<String>,
    },
}

/// What a new daemon says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TakeOver {
    pub(super) version: String,
    /// The range of the state formats that it reads.
    pub(super) oldest_format: u32,
    pub(super) newest_format: u32,
    pub(super) timeout: Duration,
}

/// What an old daemon says about its mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(super) subject: Subject,
    /// The format in which the state follows.
    pub(super) format: u32,
    /// The kernel's connection.
    pub(super) connection: u32,
    pub(super) session: Option<u64>,
    /// The session may change the volume, whatever the options say.
    pub(super) is_writable: bool,
    /// The daemon's clock, in nanoseconds. The state has times of that clock.
    pub(super) now: u64,
    /// The time after which the daemon gives up.
    pub(super) timeout: Duration,
}

/// What a mount shows, and how. A new daemon cannot change any of this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subject {
    cluster: String,
    /// The volume's handle and namespace. Its name may be reused.
    volume: (u64, u16),
    content: Content,
    subdir: Option<String>,
    synchronous: bool,
}

/// The state of the volume that a mount shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Content {
    Volume,
    Replica,
    /// The snapshot with this id.
    Snapshot(u32),
}

impl Subject {
    pub(crate) fn new(
        client: &Client,
        volume: &VolumeRef,
        content: Content,
        options: &MountOptions,
    ) -> Self {
        Self {
            cluster: format!("{:032x}", client.cluster),
            volume: (volume.handle.0, volume.namespace.0),
            content,
            subdir: options.subdir.as_ref().map(|path| path.trim_matches('/').to_owned()),
            synchronous: options.synchronous,
        }
    }

    /// The first respect in which `other` differs.
    pub(super) fn difference(&self, other: &Self) -> Option<&'static str> {
        [
            (self.cluster != other.cluster, "belongs to another cluster"),
            (self.volume != other.volume, "shows another volume"),
            (self.content != other.content, "differs in the option snapshot or follow"),
            (self.subdir != other.subdir, "differs in the option subdir"),
            (self.synchronous != other.synchronous, "differs in the option sync"),
        ]
        .into_iter()
        .find_map(|(differs, how)| differs.then_some(how))
    }
}

#[cfg(test)]
mod tests {
    use super::Message;

    /// Later releases must read these lines. Add to them, and never change them.
    const FIRST_RELEASE: &str = r#"
{"type":"reload","timeout":{"secs":30,"nanos":0}}
{"type":"reloaded","pid":2,"version":"b","old_pid":1,"old_version":"a","pause":{"secs":0,"nanos":9}}
{"type":"refused","reason":"no"}
{"type":"take_over","version":"b","oldest_format":1,"newest_format":1,"timeout":{"secs":30,"nanos":0}}
{"type":"offer","subject":{"cluster":"0f","volume":[1,0],"content":"volume","subdir":null,"synchronous":false},"format":1,"connection":7,"session":5,"is_writable":true,"now":9,"timeout":{"secs":30,"nanos":0}}
{"type":"offer","subject":{"cluster":"0f","volume":[2,3],"content":{"snapshot":4},"subdir":"a","synchronous":true},"format":1,"connection":7,"session":null,"is_writable":false,"now":9,"timeout":{"secs":30,"nanos":0}}
{"type":"offer","subject":{"cluster":"0f","volume":[1,0],"content":"replica","subdir":null,"synchronous":false},"format":1,"connection":7,"session":null,"is_writable":false,"now":9,"timeout":{"secs":30,"nanos":0}}
{"type":"ready"}
{"type":"state"}
{"type":"prepared"}
{"type":"go"}
{"type":"serving","has_locks":true}
{"type":"replaced","pid":2}
{"type":"exited","error":null}
{"type":"watch"}
{"type":"watching"}
{"type":"unmounted","loss":null}"#;

    #[test]
    fn messages_of_the_first_release_are_read() {
        for line in FIRST_RELEASE.trim().lines() {
            let message: Message = serde_json::from_str(line).unwrap();
            assert_eq!(serde_json::to_string(&message).unwrap(), line);
            let extended = line.replacen('{', r#"{"later":1,"#, 1);
            assert_eq!(serde_json::from_str::<Message>(&extended).unwrap(), message);
        }
    }
}
