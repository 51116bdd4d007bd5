//! Hadoop Streaming command lines, with the expected output from `sort`, `awk` and `wc`.

use crate::shell::bash;

#[test]
fn options_take_several_words_and_any_name() {
    bash(
        r#"
mkdir in; seq 1 3 >in/a; seq 4 6 >in/b; seq 7 9 >'in/c,d'; seq 10 12 >$'in/caf\xe9'
echo one >one; echo two >$'tw\xf6'
streaming -input in/* -file one $'tw\xf6' -mapper 'sh -c "cat - one tw*"' \
    -D mapreduce.output.textoutputformat.separator=
for file in in/*; do cat "$file" one $'tw\xf6'; done | sort >expected
output_is expected
streaming -input $'in/caf\xe9' -reducer NONE -D mapreduce.output.textoutputformat.separator= \
    -file $'tw\xf6' -mapper $'sh -c \'cat "$mapreduce_map_input_file" tw\xf6\''
cat $'in/caf\xe9' $'tw\xf6' >expected
output_is expected
if streaming -input in -mapper cut -f1; then fail "an unknown option was accepted"; fi
if streaming -input in -mapper cat one; then fail "a stray word was accepted"; fi
says 'unexpected argument one'
streaming() { "$PLUMERIA" mr streaming "$@"; }
streaming -help | grep -- '-io ENCODING' >/dev/null
"#,
    );
}

#[test]
fn jobconf_overrides_properties_and_sizes_have_prefixes() {
    bash(
        r#"
head -c 4096 /dev/zero | tr '\0' '\n' >in
streaming -input in -jobconf dfs.blocksize=1K -D dfs.blocksize=128m -mapper 'wc -l' -reducer NONE
test "$(ls out | grep -c part)" = 4
test "$(cat out/part-* | awk '{ sum += $1 } END { print sum }')" = "$(wc -l <in)"
streaming -input in -D dfs.blocksize=128m -D mapreduce.map.memory.mb=1g -reducer NONE
test "$(ls out | grep -c part)" = 1
for size in 12x 99999999999g; do
    if streaming -input in -D dfs.blocksize=$size; then fail "$size was accepted"; fi
    says "dfs.blocksize=$size is not a valid"
done
"#,
    );
}

#[test]
fn directories_and_uris_are_shipped() {
    bash(
        r#"
echo x >in; mkdir -p lib/deep/er lib/empty; echo a >lib/a; echo b >$'lib/deep/er/\xff'
ln -s a lib/link; echo c >'a b'; printf '#!/bin/sh\necho tool\n' >lib/tool
list='find -L lib -printf "%y %p\n" | sort; cat lib/a lib/link lib/deep/er/* "a b" again/a'
streaming -input in -reducer NONE -files "lib/,file://$PWD/a%20b,file:$PWD/lib#again" \
    -D plumeria.shell=true -D mapreduce.output.textoutputformat.separator= -mapper "$list; lib/tool"
ln -s lib again
{ sh -c "$list"; sh lib/tool; } >expected
output_is expected
if streaming -input in -files s3a://bucket/x; then fail "a foreign URI was accepted"; fi
says s3a://bucket/x
for files in 'in#../x' 'in#x,lib#x'; do
    if streaming -input in -files "$files"; then fail "$files was accepted"; fi
    says 'of a shipped file'
done
"#,
    );
}

#[test]
fn number_of_partition_fields_precedes_key_options() {
    bash(
        r#"
seq 200 | awk '{ print "k" $1 % 10 "\t" $1 }' >in
partition() {
    streaming -input in -D stream.num.map.output.key.fields=2 -numReduceTasks 3 \
        -partitioner org.apache.hadoop.mapred.lib.KeyFieldBasedPartitioner "$@"
}
partition -D mapreduce.partition.keypartitioner.options=-k2,2 -D num.key.fields.for.partition=1
says mapreduce.partition.keypartitioner.options
# Hadoop's hash of the field "kN" is 31 * 107 + 48 + N.
for part in 0 1 2; do
    awk -v part=$part '(31 * 107 + 48 + substr($1, 2)) % 3 == part' in | sort |
        cmp - out/part-0000$part
done
"#,
    );
}

/// The examples of Hadoop's Streaming guide that need no cluster, in that guide's order.
#[test]
fn examples_of_the_hadoop_guide_work() {
    bash(
        r#"
printf '%s\n' 11.12.1.2 11.14.2.3 11.11.4.1 11.12.1.1 11.14.2.2 >in
check() { streaming -input in "$@"; cat out/part-* | sed 's/\t$//' | diff - expected; }
sed 's/$/\t/' in | wc >expected
check -mapper /bin/cat -reducer /usr/bin/wc
check -inputformat org.apache.hadoop.mapred.KeyValueTextInputFormat \
    -mapper org.apache.hadoop.mapred.lib.IdentityMapper -reducer /usr/bin/wc
printf '#!/bin/sh\ntest -f words.txt && test "$EXAMPLE_DIR" = /x/ && cat\n' >script.py; touch words.txt
check -mapper script.py -reducer /usr/bin/wc -file script.py -file words.txt -cmdenv EXAMPLE_DIR=/x/ \
    -D dfs.data.dir=/tmp -D mapred.local.dir=/tmp/local -D stream.tmpdir=/export/bigspace
says 'no effect'
check -mapper "$PWD/script.py" -reducer /usr/bin/wc -file "$PWD/script.py" words.txt -cmdenv EXAMPLE_DIR=/x/
cp in expected
check -D mapreduce.job.reduces=0
dots=(-D stream.map.output.field.separator=. -D stream.num.map.output.key.fields=4
    -mapper /bin/cat -reducer /bin/cat)
sort in >expected
check "${dots[@]}"
sed 's/\./\t/2' expected >split; mv split expected
check -D stream.reduce.output.field.separator=. -D stream.num.reduce.output.fields=2 \
    -reducer 'cut -f1'
streaming -input in "${dots[@]}" -D map.output.key.field.separator=. -D mapreduce.job.reduces=12 \
    -D mapreduce.partition.keypartitioner.options=-k1,2 \
    -partitioner org.apache.hadoop.mapred.lib.KeyFieldBasedPartitioner
for prefix in $(cut -d. -f1,2 in); do
    grep "^$prefix" in | sort | diff - <(cut -f1 $(grep -l "^$prefix" out/part-* | head -1))
done
sort -s -t. -k2,2nr in >expected
check "${dots[@]}" -D mapreduce.map.output.key.field.separator=. -D mapreduce.job.reduces=1 \
    -D mapreduce.job.output.key.comparator.class=org.apache.hadoop.mapreduce.lib.partition.KeyFieldBasedComparator \
    -D mapreduce.partition.keycomparator.options=-k2,2nr
printf '#!/bin/sh\nsed "s/.*/LongValueSum:&\\t1/"\n' >count.py
sort in in | uniq -c | awk '{ print $2 "\t" $1 }' >expected
check -input in -mapper count.py -reducer aggregate -file count.py
streaming -input in -D mapreduce.output.fileoutputformat.compress=true \
    -D mapreduce.output.fileoutputformat.compress.codec=org.apache.hadoop.io.compress.GzipCodec
gzip -dc out/part-00000.gz | cut -f1 | diff - <(sort in)
echo abc >expected
check -D long=abcdef -D stream.jobconf.truncate.limit=3 -mapper 'printenv long'
"#,
    );
}

#[test]
fn unsupported_options_are_refused_by_name() {
    bash(
        r#"
echo x >in
refused() {
    local name=$1 code=0; shift
    streaming -input in "$@" || code=$?
    [ $code = 2 ] && head -1 stderr | grep -F -- "$name" >/dev/null || fail "$* gave $code"
}
for option in -conf -additionalconfspec -fs -dfs -jt -libjars -inputreader -background -debug \
    -tokenCacheFile; do
    refused "$option is not supported" $option value
done
class=org.apache.hadoop.mapred.lib.FieldSelectionMapReduce
for option in -mapper -combiner -reducer; do refused "$class is not supported" $option $class; done
refused '-io keyonlytext is not supported' -io keyonlytext
refused 'stream.map.output=avro is not supported' -D stream.map.output=avro
refused 'aggregate is not supported' -io typedbytes -reducer aggregate
refused 'KeyFieldBasedPartitioner is not supported' -io rawbytes -partitioner KeyFieldBasedPartitioner
refused SequenceFileInputFormat -inputformat org.apache.hadoop.mapred.SequenceFileInputFormat
refused SequenceFileOutputFormat -outputformat org.apache.hadoop.mapred.SequenceFileOutputFormat
refused hdfs://host/x -files hdfs://host/x
"#,
    );
}
