//! Backups of volumes in a directory or on S3-compatible storage.
