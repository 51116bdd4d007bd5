//! The binary of `make demo`. It shares its libraries with the tests, so that nothing is compiled
//! twice, and turns their seeded bugs off.

fn main() -> std::process::ExitCode {
    world::disable_test_switches();
    plumeria_cli::plumeria()
}
