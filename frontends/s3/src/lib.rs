//! Serves the files of a volume over the S3 protocol.
