//! A stand-in for the next release in upgrade tests: `plumeria` with one more protocol and format
//! version.

fn main() -> std::process::ExitCode {
    plumeria_cli::next_release()
}
