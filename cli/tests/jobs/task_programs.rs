//! The processes of streaming jobs: their encodings, memory, side files and script defects.

use crate::shell::bash;

/// An implementation of Hadoop's binary encodings with Python's `struct`.
const ENCODERS: &str = r#"
cat >enc.py <<'END'
import struct, sys
read, write = sys.stdin.buffer.read, sys.stdout.buffer.write
def length(n): return struct.pack(">i", n)
def raw(data): return length(len(data)) + data
def string(text): return b"\7" + raw(text.encode())
def integer(n): return b"\3" + length(n)
def long(n): return b"\4" + struct.pack(">q", n)
def typed_values():
    while code := read(1):
        if code == b"\7": yield read(struct.unpack(">i", read(4))[0]).decode()
        else: yield int.from_bytes(read({b"\3": 4, b"\4": 8}[code]), "big", signed=True)
def records():
    values = typed_values()
    return zip(values, values)
END
job() { streaming -file enc.py "$@"; }
program() { echo "/usr/bin/python3 -B -c 'from enc import *; $1'"; }
"#;

#[test]
fn typed_bytes_word_count_equals_uniq() {
    bash(&format!(
        r#"{ENCODERS}
seq 30000 | awk '{{ print "w" $1 % 97, "long" $1 % 13 }}' >in
map=$(program '[write(string(w) + integer(1)) for _, line in records() for w in line.split()]')
sum=$(program 'import itertools; groups = itertools.groupby(records(), lambda r: r[0]); [write(string(k) + long(sum(n for _, n in g))) for k, g in groups]')
job -input in -io typedbytes -mapper "$map" -combiner "$sum" -reducer "$sum" -numReduceTasks 2
tr ' ' '\n' <in | sort | uniq -c | awk '{{ print $2 "\t" $1 }}' >expected
sort out/part-* | diff - expected
# Encoded strings sort by length first.
awk '{{ print length($1), $1 }}' out/part-00000 | sort -c -k1,1n -k2,2
job -input in -io typedbytes -mapper cat -reducer cat
grep -b '' in | sed 's/:/\t/' >expected
output_is expected
# Only the shuffle is binary.
job -input in -D stream.map.output=typedbytes -reducer NONE \
    -mapper "$(program '[write(integer(len(line)) + string(line.strip())) for line in sys.stdin]')"
awk '{{ print length($0) + 1 "\t" $0 }}' in >expected
output_is expected
"#
    ));
}

#[test]
fn typed_values_are_written_as_java_prints_them() {
    bash(&format!(
        r#"{ENCODERS}
echo x >in
cat >all.py <<'END'
from enc import *
for number, value in enumerate([
    b"\0" + raw(b"\x00\xab"), b"\1\xff", b"\2\1", integer(-5), long(1 << 40),
    b"\5" + struct.pack(">f", 0.1), b"\6" + struct.pack(">d", 1e10), string("x" * 200000),
    b"\10" + length(2) + integer(1) + b"\11" + string("a") + b"\2\0\xff",
    b"\12" + length(2) + integer(10) + string("b") + integer(-9) + string("a"),
    b"\x90" + raw(b"\x01"),
]):
    write(integer(number) + value)
END
job -input in -io typedbytes -file all.py -mapper '/usr/bin/python3 -B all.py' -cmdenv PYTHONPATH=.
printf '%s\n' 00ab -1 true -5 1099511627776 0.1 1.0E10 "$(head -c 200000 /dev/zero | tr '\0' x)" \
    '[1, [a, false]]' '{{-9=a, 10=b}}' 01 | awk '{{ print NR - 1 "\t" $0 }}' >expected
output_is expected
fails() {{
    if job -input in -io typedbytes -D mapreduce.map.maxattempts=1 -D mapreduce.reduce.maxattempts=1 \
        "$@"; then fail "$* succeeded"; fi
}}
for option in -mapper -combiner -reducer; do
    fails $option 'yes ,text'; says 'not valid typedbytes at byte 0 (",text'
    fails $option 'head -c 12'; says 'ends inside the record'
    fails $option 'sh -c "head -c 12; exit 9"'; says 'exit code 9'
done
"#
    ));
}

#[test]
fn raw_bytes_have_the_framing_of_hadoop() {
    bash(&format!(
        r#"{ENCODERS}
python -c 'print("ab"); print("c" * 200); print("d" * 300)' >in
job -input in -io rawbytes -mapper "sh -c 'cat >$PWD/seen'"
python -B -c 'from enc import *
for offset, text in (0, b"\2ab"), (3, b"\x8f\xc8" + b"c" * 200), (204, b"\x8e\x01\x2c" + b"d" * 300):
    write(raw(struct.pack(">q", offset)) + raw(text))' | cmp - seen
printf 'z\n\r\0a\t\377\n' >in
job -input in -io rawbytes -inputformat FixedLengthInputFormat -D fixedlengthinputformat.record.length=4 \
    -mapper "$(program '[write(raw(r[16:]) + raw(b"")) for r in iter(lambda: read(20), b"")]')" -reducer cat
od -An -tx1 -w4 in | sed 's/^ //; s/$/\t/' | sort >expected
output_is expected
"#
    ));
}

#[test]
fn reducer_reads_lines_without_their_cr() {
    bash(
        r#"
printf 'b\t1\na\t2\nc\n' >in
crlf="sed 's/$/\r/'"
sed '/\t/!s/$/\t/' in | sort >expected
for option in -mapper -combiner; do
    streaming -input in $option "$crlf" -reducer cat
    output_is expected $option
done
"#,
    );
}

#[test]
fn memory_limit_counts_resident_pages_of_the_process_tree() {
    bash(
        r#"
echo x >in
reserve='import mmap, time; m = mmap.mmap(-1, 4 << 30, prot=mmap.PROT_READ); time.sleep(1)'
streaming -input in -D mapreduce.map.memory.mb=100 -mapper "/usr/bin/python3 -c '$reserve'"
# Each process stays below the limit. One of them leaves the process group.
cat >hog.sh <<'END'
hog() { "$@" /usr/bin/python3 -c 'import sys; m = b"x" * (60 << 20); sys.stdin.read()' <&3; }
sleep 600 | { exec 3<&0; hog setsid & hog env; }
END
for kind in map reduce; do
    [ $kind = map ] && option=-mapper || option=-reducer
    if streaming -input in -file hog.sh $option 'sh hog.sh' -D mapreduce.$kind.memory.mb=100 \
        -D mapreduce.$kind.maxattempts=1 -D mapreduce.task.timeout=60000; then fail "no limit"; fi
    says "resident memory and was killed; the limit is 100 MiB (mapreduce.$kind.memory.mb)"
done
"#,
    );
}

#[test]
fn side_files_of_accepted_attempts_join_the_output() {
    bash(
        r#"
mkdir in; seq 3 >in/a; seq 5 >in/b
cat >side.sh <<'END'
cd "$mapreduce_task_output_dir" && mkdir -p dir && touch "$mapreduce_job_local_dir/x" || exit
case $mapreduce_task_attempt_id in *_m_000000_0) touch failed; exit 1;; esac
tee "dir/$mapreduce_task_is_map-$mapreduce_task_partition"
END
streaming -input in -file side.sh -mapper 'sh side.sh' -reducer 'sh side.sh'
test "$(cd out; find . -type f | sort | xargs)" = \
    './_SUCCESS ./dir/false-0 ./dir/true-0 ./dir/true-1 ./part-00000'
cmp out/dir/true-0 in/a; cmp out/dir/true-1 in/b; cut -f1 out/dir/false-0 | diff - <(sort in/*)
for name in same _SUCCESS; do
    if streaming -input in -mapper "sh -c 'touch \$mapreduce_task_output_dir/$name'"; then
        fail "$name was overwritten"
    fi
    says "out/$name: the name is taken"; test ! -e out
done
"#,
    );
}

#[test]
fn script_defects_get_one_message() {
    bash(
        r#"
mkdir in; for n in 1 2 3; do echo $n >in/$n; done
defect() {
    local cause=$1 code=0; shift
    streaming -input in "$@" || code=$?
    [ $code = 1 ] && [ "$(wc -l <stderr)" = 1 ] && [ ! -e out ] || fail "$* gave $code"
    says "$cause"
}
for first in '/bin/sh' '/bin/sh -e' '/usr/bin/env sh'; do
    printf '#!%s\r\ncat\r\n' "$first" >m.sh
    defect 'm.sh has CRLF' -mapper ./m.sh
done
defect 'm.sh has CRLF' -combiner ./m.sh
defect 'm.sh has CRLF' -file m.sh -reducer m.sh -numReduceTasks 2
defect 'm.sh has CRLF' -file m.sh -mapper 'sh m.sh'
defect 'm.sh has CRLF' -file m.sh -mapper 'cat | ./m.sh' -D plumeria.shell=true
printf '#!/bin/sh\ncat\n' >plain.sh
defect 'plain.sh is not executable' -mapper "$PWD/plain.sh"
defect 'plain.sh is not executable' -reducer plain.sh -cmdenv "PATH=$PWD"
# Shipping sets the execute bit, and Python accepts CRLF.
printf 'import sys\r\nsys.stdout.write(sys.stdin.read())\r\n' >m.py
streaming -input in -mapper ./plain.sh -file m.py -reducer '/usr/bin/python3 m.py'
cut -f1 out/part-00000 | diff - <(sort in/*)
"#,
    );
}
