//! What a first streaming job meets: tables, small files, counters and scripts.

use crate::shell::bash;

#[test]
fn csv_rows_reach_the_mappers_as_in_a_pipe() {
    bash(include_str!("scripts/csv.bash"));
}

#[test]
fn tables_are_divided_and_combined_only_if_that_is_safe() {
    bash(include_str!("scripts/tables.bash"));
}

#[test]
fn small_files_share_tasks_on_request() {
    bash(include_str!("scripts/small_files.bash"));
}

#[test]
fn python_script_is_shipped_and_its_line_is_shown() {
    bash(include_str!("scripts/python.bash"));
}

#[test]
fn counters_are_exact_and_shown_on_request() {
    bash(
        r#"
count() { streaming -input in -mapper "sed 's/.*/reporter:counter:ids,&/' >&2" "$@"; }
seq 1000 | sed 's/$/,1/' >in
count
[ "$(wc -l <stdout)" = 1 ]
count -verbose
grep -q 1000=1 stdout
echo 1001,1 >>in
count && fail 'a counter was dropped'
says 'more than 1000 counters'
echo half,0.5 >in
count && fail 'a counter was rounded'
says 'whole numbers'
streaming -input in -D mapreduce.output.fileoutputformat.compress=yes && fail 'yes is a boolean'
says 'expected true or false'
"#,
    );
}

#[test]
fn built_in_jobs_read_what_people_write() {
    bash(
        r#"
mkdir -p in/_internal
printf 'caf\xc3\xa9\xc2\xa0open\n' | tee in/__init__.py 'in/_internal/a b%' in/.hidden >in/_SUCCESS
run index --reduces 1 in
printf '%s\t__init__.py _internal/a%%20b%%25\n' $'caf\xc3\xa9' open >expected
output_is expected
says 'skipped 2 hidden name(s): .hidden, _SUCCESS'
printf 'caf\xe9 open\n' >windows
for job in wordcount $'grep caf\xc3\xa9'; do
    run $job windows && fail "$job has read another encoding"
    says '/windows: the line at byte 0 is not UTF-8'
    run $job --raw windows
done
run grep open windows
output_is windows
printf '<!--\n<a href=old>--><A\nHref="a&amp;b">' | iconv -t UTF-16 >page
run links page
[ "$(cut -f 1 out/part-*)" = 'a&b' ]
"#,
    );
}
