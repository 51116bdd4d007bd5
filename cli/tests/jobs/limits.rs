//! Jobs whose records or decoders need too much memory end, and say why.

use crate::shell::bash;

/// Defines `fails_at_once FILE REASON COMMAND...`.
const FAILS_AT_ONCE: &str = r#"
fails_at_once() {
    if "${@:3}"; then fail "${*:3} succeeded"; fi
    says "$1"; says "$2"
    if grep -q 'attempt failed' stderr || [ -e out ]; then fail "${*:3} was retried"; fi
}
line() { head -c "$1" /dev/zero | tr '\0' a; echo; }
"#;

#[test]
fn long_record_fails_the_job_at_once() {
    let script = r#"
{ echo a; line 1024; echo b; } >fits; { echo a; line 1025; } >long; line 3000000 | gzip -1 >long.gz
copy --max-record 1KiB fits; output_is fits
fails_at_once /long: 'at byte 2 is longer than the limit of 1024' copy --max-record 1KiB --skip 9 long
fails_at_once /long.gz: 'limit of 2097152' copy --max-record 2MiB long.gz
limited() { streaming -D plumeria.record.max.bytes=1k "$@"; }
limited -input fits
limited -input fits -D 'textinputformat.record.delimiter=\nb' -mapper 'wc -c' && fail 'no limit'
for format in TextInputFormat WholeFileInputFormat NLineInputFormat; do
    fails_at_once /long: 'limit of 1024' limited -input long -mapper cat -inputformat $format
done
fails_at_once /long: 'limit of 1024' limited -input long -D textinputformat.record.delimiter=END
fails_at_once /fits: 'multiple of 10' limited -input fits -inputformat FixedLengthInputFormat \
    -D fixedlengthinputformat.record.length=10
fails_at_once "mapper for $PWD/fits" 'limit of 1024' limited -input fits -mapper 'cat /dev/zero'
fails_at_once "combiner for $PWD/fits" 'limit of 1024' limited -input fits -combiner 'cat /dev/zero'
fails_at_once 'the reducer' 'limit of 1024' limited -input fits -reducer 'cat /dev/zero'
fails_at_once "mapper for $PWD/fits" 'limit of 1024' limited -input fits -io rawbytes -mapper yes
if copy --max-record 0 fits; then fail "a limit of 0 was accepted"; fi
says 'from 1 byte to 2000 MiB'
"#;
    bash(&format!("{FAILS_AT_ONCE}{script}"));
}

/// After 2 s the map gets a backup attempt, which would run out of memory before the mapper does.
#[test]
fn real_time_failed_allocation_ends_the_job() {
    let script = r#"
limited() {
    RUST_BACKTRACE=0 TOKIO_WORKER_THREADS=2 timeout -s KILL 100 prlimit --data=115000000 \
        "$PLUMERIA" mr run "$@" out --local 2>stderr
}
line 1M | head -c -1 | zstd -q >mib
for _ in $(seq 300); do cat mib; done >unreadable.zst
fails_at_once /unreadable.zst: 'out of memory' limited wordcount unreadable.zst
# This record fits once, but the mapper cannot copy it.
for _ in $(seq 63); do cat mib; done >uncopyable.zst
fails_at_once /uncopyable.zst SIGABRT limited sort --reduces 1 uncopyable.zst
"#;
    bash(&format!("{FAILS_AT_ONCE}{script}"));
}

#[test]
fn job_ends_if_a_thread_cannot_start() {
    bash(
        r#"
# The limit has room for the stacks of two threads.
limited() {
    TOKIO_WORKER_THREADS=1 RUST_MIN_STACK=$((256 << 20)) timeout -s KILL 100 \
        prlimit --data=$((712 << 20)) "$PLUMERIA" mr "$@" 2>stderr
}
seq 200000 | gzip -1 >in.gz
limited run wordcount --local in.gz native || test $? = 1
says 'cannot start thread'
limited streaming --local -input in.gz -output streamed || test $? = 1
says 'cannot start a thread'
"#,
    );
}

#[test]
fn decoder_limits_are_not_called_corruption() {
    bash(
        r#"
seq 1000 | zstd -q --long=30 >wide.zst
# The header of an xz block, with a dictionary of 512 MiB.
seq 1000 | xz -T1 -0 | python -c "import sys, zlib
xz = bytearray(sys.stdin.buffer.read())
xz[16] = 34
xz[20:24] = zlib.crc32(xz[12:20]).to_bytes(4, 'little')
sys.stdout.buffer.write(xz)" >wide.xz
for file in wide.zst wide.xz; do
    is_refused $file 'limit of 256 MiB'
    if grep -q corrupt stderr; then fail "$file was called corrupt"; fi
done
"#,
    );
}
