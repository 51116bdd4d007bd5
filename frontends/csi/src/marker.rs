//! The marker of a provisioned claim: a symbolic link beside it, whose text has its settings.

use std::fmt;

/// The initial attributes of a claim's directory.
#[derive(Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) inodes: Option<u64>,
}

/// The name of the marker of the claim `name`.
pub(crate) fn name_for(name: &str) -> String {
    format!(".{name}.claim")
}

impl Settings {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(text).ok()?.split(',');
        let mut next = |prefix| fields.next()?.strip_prefix(prefix);
        Some(Self {
            mode: u32::from_str_radix(next("mode=")?, 8).ok()?,
            uid: next("uid=")?.parse().ok()?,
            gid: next("gid=")?.parse().ok()?,
            inodes: Some(next("inodes=")?.parse().ok()?).filter(|inodes| *inodes > 0),
        })
    }
}

/// The text of the marker, which a repeated request must match. It must never change.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mode, uid, gid, inodes } = self;
        write!(f, "mode={mode:o},uid={uid},gid={gid},inodes={}", inodes.unwrap_or(0))
    }
}
