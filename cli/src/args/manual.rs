//! The arguments of the commands that generate shell completions and manual pages.

use std::path::PathBuf;

use clap::Args;

#[derive(Args, Debug)]
pub(crate) struct Completions {
    /// Shell to generate the script for.
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Args, Debug)]
pub(crate) struct Manpages {
    /// Directory for the pages. Created if it does not exist.
    pub(crate) dir: PathBuf,
}
