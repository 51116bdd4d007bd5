//! Finds the example programs, some of which belong to other crates.

use std::{env, path::Path, process::Command, sync::Once};

/// A command that runs an example.
pub(crate) fn example(name: &str) -> Command {
    static BUILD: Once = Once::new();
    let programs = Path::new(env!("CARGO_BIN_EXE_plumeria")).parent().unwrap();
    // `make test` builds the whole workspace and names its programs. `cargo test -p` does neither.
    if let (Some(cargo), None) = (env::var_os("CARGO"), env::var_os("PLUMERIA_BIN")) {
        BUILD.call_once(|| build_examples(Command::new(cargo), programs));
    }
    Command::new(programs.join("examples").join(name))
}

fn build_examples(mut cargo: Command, programs: &Path) {
    cargo.args(["build", "--examples", "-pplumeria-cli", "-pplumeria-client", "-pplumeria-job"]);
    cargo.arg("--target-dir").arg(programs.parent().unwrap());
    if !programs.ends_with("debug") {
        cargo.arg("--profile").arg(programs.file_name().unwrap());
    }
    if world::bug::AVAILABLE {
        // As in `make t`.
        cargo.args(["-pplumeria-xtask", "--features=sim/seeded-bugs"]);
    }
    // The build script of ring watches these variables, so cargo would compile everything again.
    for (name, _) in env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    let output = cargo.current_dir("..").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
