//! Details of Hadoop Streaming on which existing programs rely.

use crate::shell::bash;

#[test]
fn reducer_of_an_empty_partition_has_no_output() {
    bash(
        r#"
printf 'a\t1\na\t2\n' >in
cat >sum.awk <<'END'
BEGIN { print "header"; fflush() }
{ key = $1; sum += $2 }
END { print key "\t" sum + 0; print "reporter:counter:g,keys,1" >"/dev/stderr" }
END
streaming -input in -file sum.awk -reducer 'awk -f sum.awk' -numReduceTasks 4 -verbose
printf 'header\na\t3\n' >expected
output_is expected
test "$(ls out | grep -c part)" = 4
grep -q 'keys=1$' stdout
if streaming -input in -mapper true -reducer false; then fail "the exit code was ignored"; fi
"#,
    );
}

#[test]
fn ignore_key_applies_to_key_value_input() {
    bash(
        r#"
printf 'key\tvalue\tmore\n' >in
reads() {
    streaming -input in -inputformat KeyValueTextInputFormat -mapper 'tr "\t" +' -reducer NONE "$@"
    cut -f1 out/part-*
}
test "$(reads -D stream.map.input.ignoreKey=true)" = value+more
test "$(reads -D stream.map.input.ignoreKey=false)" = key+value+more
test "$(reads)" = key+value+more
"#,
    );
}

#[test]
fn properties_are_expanded_and_exported_under_all_names() {
    bash(
        r#"
echo x >in
USER=someone streaming -input in -D n=2 -D 'mapred.reduce.tasks=${n}' -D mapred.map.tasks=7 \
    -D mapreduce.task.timeout=90000 -D 'a=${user.name}/${mapred.task.partition}/${unset}' \
    -mapper 'printenv a mapreduce_job_maps mapred_task_timeout'
test "$(ls out | grep -c part)" = 2
test "$(cut -f1 out/part-* | sort | xargs)" = '7 90000 someone/0/${unset}'
if streaming -input in -D 'a=${b}' -D 'b=${c}' -D 'c=${b}'; then fail "a cycle was accepted"; fi
says circular
"#,
    );
}

#[test]
fn temporary_files_end_with_their_task() {
    bash(
        r#"
echo x >in; mkdir tmp
TMPDIR=$PWD/tmp streaming -input in -mapper mktemp -reducer 'sh -c "read f; test ! -e $f"'
test -z "$(ls tmp)"
"#,
    );
}

#[test]
fn aggregate_may_have_any_letter_case() {
    bash(
        r#"
printf 'LongValueSum:a\t%s\n' 1 2 >in
streaming -input in -reducer Aggregate
test "$(cat out/part-*)" = $'a\t3'
"#,
    );
}
