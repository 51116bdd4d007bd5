//! The libFuzzer program. `PLUMERIA_FUZZ` names the decoder, and `PLUMERIA_FUZZ_CORPUS` a directory
//! to which the decoder's samples are added. libFuzzer reads the command line. Without a known name,
//! the program lists the decoders.

#![no_main]
#![expect(clippy::disallowed_methods, reason = "the corpus is a directory on the real disk")]

use std::{env, io::Write as _, path::Path, sync::LazyLock};

use world::fuzz::Decoder;

static DECODER: LazyLock<&Decoder> = LazyLock::new(|| {
    let wanted = env::var("PLUMERIA_FUZZ").unwrap_or_default();
    if let Some((_, decoder)) = fuzz::decoders().find(|(name, _)| *name == wanted) {
        return decoder;
    }
    let list: String = fuzz::decoders().map(|(name, _)| name + "\n").collect();
    let is_listed = std::io::stdout().write_all(list.as_bytes()).is_ok();
    std::process::exit(i32::from(!(is_listed && wanted.is_empty())))
});

fn write_samples() {
    let samples = (DECODER.samples)();
    let Some(corpus) = env::var_os("PLUMERIA_FUZZ_CORPUS") else { return };
    for (number, sample) in samples.iter().enumerate() {
        let path = Path::new(&corpus).join(format!("sample-{number}"));
        std::fs::write(path, sample).expect("the corpus directory must be writable");
    }
}

libfuzzer_sys::fuzz_target!(init: write_samples(), |input: &[u8]| {
    (DECODER.decode)(input);
});
