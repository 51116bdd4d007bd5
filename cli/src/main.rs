//! The `plumeria` binary. The implementation is in this crate's library, which job binaries share.

fn main() -> std::process::ExitCode {
    plumeria_cli::plumeria()
}
