//! The arguments that `plumeria` and job binaries share. The doc comments of fields are `--help` text.

use std::{
    ffi::{OsStr, OsString},
    path::PathBuf,
    time::Duration,
};

use clap::Args;

/// Flags that every command accepts.
#[derive(Args, Debug, Clone)]
pub struct GlobalFlags {
    /// Print JSON instead of tables and text.
    #[arg(long, global = true)]
    pub json: bool,
    /// Time limit for waiting on the cluster, for example 500ms, 10s or 2m.
    #[arg(long, global = true, value_name = "D", value_parser = humantime::parse_duration, default_value = "30s")]
    pub timeout: Duration,
    /// Allow listening on addresses that other machines can reach. Traffic is neither encrypted nor
    /// authenticated.
    #[arg(long, global = true, value_name = "WORD", value_parser = ["insecure"])]
    pub exposure: Option<String>,
}

/// The arguments of a command that runs one role.
#[derive(Args, Debug)]
pub struct Role {
    /// Configuration file. `plumeria dev --processes` writes examples to DIR/run.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
}

/// Parses the name of a volume.
pub fn parse_volume_name(text: &str) -> Result<String, String> {
    wire::auth::check_volume_name(text).map(|()| text.to_owned())
}

/// Whether `flag` occurs before any `--`, alone or with an attached value.
pub fn has_flag(words: &[OsString], flag: &str) -> bool {
    words.iter().take_while(|word| *word != "--").any(|word| is_flag(word, flag))
}

/// Whether `word` is `flag`, alone or with an attached value.
pub fn is_flag(word: &OsStr, flag: &str) -> bool {
    let rest = word.as_encoded_bytes().strip_prefix(flag.as_bytes());
    matches!(rest, Some([] | [b'=', ..]))
}
