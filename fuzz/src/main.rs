//! The libFuzzer program. `PLUMERIA_FUZZ` names the target, and `PLUMERIA_FUZZ_CORPUS` a directory
//! to which the target's samples are added. libFuzzer reads the command line.

#![no_main]
#![expect(clippy::disallowed_methods, reason = "the corpus is a directory on the real disk")]

use std::{env, path::Path, sync::LazyLock};

use fuzz::{TARGETS, Target};

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = env::var("PLUMERIA_FUZZ").unwrap_or_default();
    let target = TARGETS.iter().find(|target| target.name == name);
    target.expect("PLUMERIA_FUZZ must name a target; see `scripts/fuzz --help`")
});

fn write_samples() {
    let Some(corpus) = env::var_os("PLUMERIA_FUZZ_CORPUS") else { return };
    for (number, sample) in TARGET.samples().iter().enumerate() {
        let path = Path::new(&corpus).join(format!("sample-{number}"));
        std::fs::write(path, sample).expect("the corpus directory must be writable");
    }
}

libfuzzer_sys::fuzz_target!(init: write_samples(), |input: &[u8]| {
    TARGET.run(input);
});
