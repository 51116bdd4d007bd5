//! The kernel's mount table. Reading the table sends no request to any file system, so it cannot
//! block on an unresponsive daemon.

use std::{
    ffi::OsString,
    io::{self, Read as _},
    os::unix::ffi::OsStringExt,
    path::PathBuf,
};

/// The mount table of this process's mount namespace.
pub const MOUNTINFO: &str = crate::procfs::MOUNTINFO;
/// Bits of the minor number in the kernel's internal `dev_t`, which names a FUSE connection.
pub const MINOR_BITS: u32 = 20;

/// A line of the mount table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    /// The mount point.
    pub path: PathBuf,
    /// The source string, for instance `plumeria`.
    pub source: String,
    /// The type, for instance `fuse.plumeria`.
    pub kind: String,
    /// For FUSE the number of the connection; otherwise the minor number of the device.
    pub connection: u32,
}

impl Mounted {
    /// Whether this is a Plumeria mount, of either FUSE type.
    #[must_use]
    pub fn is_plumeria(&self) -> bool {
        self.kind.strip_prefix("fuseblk.").unwrap_or(&self.kind) == "fuse.plumeria"
    }

    /// Whether the type is `fuseblk`, for which unmounting waits for the daemon.
    #[must_use]
    pub fn is_fuseblk(&self) -> bool {
        self.kind.starts_with("fuseblk")
    }

    /// The sysfs directory of this FUSE mount's backing device info. The directory exists for as
    /// long as the file system is mounted or in use anywhere on the machine.
    #[must_use]
    pub fn bdi_directory(&self) -> PathBuf {
        let (major, minor) = (self.connection >> MINOR_BITS, self.connection % (1 << MINOR_BITS));
        let suffix = if self.is_fuseblk() { "-fuseblk" } else { "" };
        format!("/sys/class/bdi/{major}:{minor}{suffix}").into()
    }
}

/// The flags of a mount that a remount can change and that concern the daemon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MountFlags {
    /// `ro`.
    pub read_only: bool,
    /// `noatime`.
    pub no_atime: bool,
}

/// A line of the mount table with the fields that [`Mounted`] omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The mount id. Bind mounts share a connection but not an id.
    pub id: u64,
    /// The id of the mount that this one is attached to.
    pub parent: u64,
    /// Whether this is a bind mount of something below the root of its file system.
    pub is_partial: bool,
    /// The flags of the mount.
    pub flags: MountFlags,
    /// Whether the mount has `nosuid`.
    pub no_suid: bool,
    /// Whether the mount has `nodev`.
    pub no_dev: bool,
    /// The other fields.
    pub mounted: Mounted,
}

/// Reads the table, which is in the order of mounting.
///
/// # Errors
/// If [`MOUNTINFO`] cannot be read.
pub fn rows() -> io::Result<Vec<Row>> {
    let mut table = Vec::new();
    // The table is read as bytes: any mount point on the machine may have a non-UTF-8 name.
    std::fs::OpenOptions::new().read(true).open(MOUNTINFO)?.read_to_end(&mut table)?;
    Ok(parse_table(&table).map(|(row, _)| row).collect())
}

pub(crate) fn has_id_mapped_row(table: &[u8], connection: u32) -> bool {
    parse_table(table).any(|(row, options)| {
        row.mounted.kind.starts_with("fuse")
            && row.mounted.connection == connection
            && options.split(',').any(|option| option == "idmapped")
    })
}

/// Each row, with the options of its mount.
fn parse_table(table: &[u8]) -> impl Iterator<Item = (Row, &str)> {
    table.split(|byte| *byte == b'\n').filter_map(parse_row)
}

/// Parses `36 35 0:42 / /mnt rw,relatime shared:1 - fuse.plumeria plumeria rw,...`.
fn parse_row(line: &[u8]) -> Option<(Row, &str)> {
    let text = |field| std::str::from_utf8(field).ok();
    let mut fields = line.split(|byte| *byte == b' ');
    let id = text(fields.next()?)?.parse().ok()?;
    let parent = text(fields.next()?)?.parse().ok()?;
    let (major, minor) = text(fields.next()?)?.split_once(':')?;
    let (major, minor): (u32, u32) = (major.parse().ok()?, minor.parse().ok()?);
    let is_partial = fields.next()? != b"/";
    let path = OsString::from_vec(unescape(fields.next()?)).into();
    let options = text(fields.next()?)?;
    let mut fields = fields.skip_while(|field| *field != b"-").skip(1);
    let kind = String::from_utf8_lossy(fields.next()?).into_owned();
    let source = String::from_utf8_lossy(&unescape(fields.next()?)).into_owned();
    let connection = if kind.starts_with("fuseblk") { major << MINOR_BITS | minor } else { minor };
    let has = |option| options.split(',').any(|found| found == option);
    let flags = MountFlags { read_only: has("ro"), no_atime: has("noatime") };
    let mounted = Mounted { path, source, kind, connection };
    let [no_suid, no_dev] = ["nosuid", "nodev"].map(has);
    Some((Row { id, parent, is_partial, flags, no_suid, no_dev, mounted }, options))
}

/// Decodes the three-digit octal escapes of spaces, tabs, newlines and backslashes.
fn unescape(bytes: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let octal = bytes
            .get(at + 1..at + 4)
            .filter(|_| bytes[at] == b'\\')
            .and_then(|digits| std::str::from_utf8(digits).ok())
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match octal {
            Some(byte) => {
                plain.push(byte);
                at += 4;
            }
            None => {
                plain.push(bytes[at]);
                at += 1;
            }
        }
    }
    plain
}

/// Whether `task` sees an ID-mapped mount of the FUSE connection `connection`. `None` if it cannot
/// be inspected.
#[must_use]
pub fn has_id_mapped_mount(task: &crate::procfs::Task, connection: u32) -> Option<bool> {
    Some(has_id_mapped_row(task.text("mountinfo")?.as_bytes(), connection))
}

/// Whether `task` sees mounts of the FUSE connection `connection`, and all have `nosuid`.
#[must_use]
pub fn is_nosuid_everywhere(task: &crate::procfs::Task, connection: u32) -> bool {
    let table = task.text("mountinfo").unwrap_or_default();
    let mut rows: Vec<Row> = parse_table(table.as_bytes()).map(|(row, _)| row).collect();
    rows.retain(|row| row.mounted.kind.starts_with("fuse") && row.mounted.connection == connection);
    !rows.is_empty() && rows.iter().all(|row| row.no_suid)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::ffi::OsStrExt as _, path::Path};

    use super::{MountFlags, has_id_mapped_row, parse_row};

    #[test]
    fn parses_escapes_and_optional_fields() {
        let line = b"412 29 0:57 / /mnt/a\\040b rw,nosuid,relatime shared:7 master:1 - fuse.plumeria plumeria rw,user_id=0";
        let found = parse_row(line).unwrap().0.mounted;
        assert_eq!(found.path, Path::new("/mnt/a b"));
        assert_eq!(
            (found.connection, found.kind.as_str(), found.source.as_str()),
            (57, "fuse.plumeria", "plumeria")
        );
        assert_eq!(found.bdi_directory(), Path::new("/sys/class/bdi/0:57"));
    }

    #[test]
    fn parses_non_utf8_fuseblk_line() {
        let line = b"9 2 7:3 / /m\xff ro,noatime - fuseblk.fuse.plumeria /my\\040data/c.toml ro";
        let (row, _) = parse_row(line).unwrap();
        assert_eq!((row.id, row.flags), (9, MountFlags { read_only: true, no_atime: true }));
        let found = row.mounted;
        assert_eq!(found.path.as_os_str().as_bytes(), b"/m\xff");
        assert_eq!((found.connection, found.source.as_str()), (7_340_035, "/my data/c.toml"));
        assert!(found.is_plumeria());
        assert_eq!(found.bdi_directory(), Path::new("/sys/class/bdi/7:3-fuseblk"));
    }

    #[test]
    fn finds_id_mapped_mounts_of_one_connection() {
        let table = b"1 1 0:57 / /a rw - fuse.plumeria idmapped rw
2 1 0:58 / /b rw,idmapped - fuse.plumeria plumeria rw
3 1 8:57 / /c rw,idmapped - ext4 disk rw";
        assert_eq!([57, 58].map(|it| has_id_mapped_row(table, it)), [false, true]);
    }

    #[test]
    fn skips_truncated_lines() {
        assert_eq!(parse_row(b"412 29 0:57 / /mnt"), None);
        assert_eq!(parse_row(b""), None);
    }
}
