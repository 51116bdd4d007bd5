//! Runs bash scripts that compare `plumeria mr` with independent tools.

use std::{path, process::Command};

/// Functions for the scripts. A job writes `out` and leaves its messages in `stderr`.
const PRELUDE: &str = r#"
set -euo pipefail
export LC_ALL=C
exec 3>&2
fail() { echo "FAILED: $*" >&3; cat stderr >&3; exit 1; }
plumeria() { rm -rf out; "$PLUMERIA" "$@" >stdout 2>stderr; }
run() { plumeria mr run "$@" out --local; }
streaming() { plumeria mr streaming --local -output out "$@"; }
says() { grep -qF -- "$1" stderr || fail "no message: $1"; }
# Copies the lines of the input to the output, in order.
copy() { run grep '' "$@"; }
output_is() { cat out/part-* | cmp - "$1" || fail "the output differs from $1: ${2:-}"; }
reads_as() { copy "$2" || fail "cannot read $2"; output_is "$1" "$2"; }
is_refused() {
    if copy "$1"; then fail "$1 was read"; fi
    says "/$1: "; says "$2"
    if grep -q 'attempt failed' stderr || [ -e out ]; then fail "$1 was retried"; fi
}
python() { /usr/bin/python3 "$@"; }
zlib() {
    python -c "import sys, zlib; sys.stdout.buffer.write(zlib.$1(sys.stdin.buffer.read()))"
}
# Debian 12's python3-snappy has a checksum function that fails under Python 3.11.
framed_snappy() {
    python -c "import crc32c, snappy, sys; snappy.snappy._crc32c = crc32c.crc32c
snappy.stream_$1(sys.stdin.buffer, sys.stdout.buffer)"
}
# Files made by Hadoop and others; see scripts/testing/input-samples.
samples() { tar -xf "$SAMPLES"; }
touch stderr
"#;

/// Runs `script` in an empty directory, and panics if any command fails.
pub(crate) fn bash(script: &str) {
    let dir = tempfile::tempdir().unwrap();
    let built = || env!("CARGO_BIN_EXE_plumeria").into();
    let output = Command::new("bash")
        .args(["-c", &format!("{PRELUDE}set -E; trap 'fail \"$BASH_COMMAND\"' ERR\n{script}")])
        .env("PLUMERIA", std::env::var_os("PLUMERIA_TEST_PROGRAM").unwrap_or_else(built))
        .env("SAMPLES", path::absolute("tests/jobs/samples.tar.xz").unwrap())
        .env_remove("PLUMERIA_LOG")
        .current_dir(dir.path())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes);
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}
