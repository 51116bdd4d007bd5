//! Names and types of files in JSON output.

use fs::layout::inode::FileType;
use serde_json::Value;

/// Sets `key` to `path`. If that is not UTF-8, also sets `KEY_hex` to its bytes.
pub(crate) fn set_path(value: &mut Value, key: &str, path: &[u8]) {
    value[key] = String::from_utf8_lossy(path).into();
    if str::from_utf8(path).is_err() {
        value[format!("{key}_hex")] = world::hex::encode(path).into();
    }
}

pub(crate) const fn type_name(file_type: FileType) -> &'static str {
    match file_type {
        FileType::Regular => "file",
        FileType::Directory => "directory",
        FileType::Symlink => "symlink",
        FileType::Fifo => "fifo",
        FileType::Socket => "socket",
        FileType::Block => "block",
        FileType::Character => "character",
    }
}
