//! What a first streaming job meets: CSV files, pipes, small files, counters and scripts.

use crate::shell::bash;

#[test]
fn csv_rows_reach_the_mappers_as_in_a_pipe() {
    bash(include_str!("scripts/csv.bash"));
}

#[test]
fn failure_inside_a_pipe_is_never_silent() {
    bash(include_str!("scripts/pipes.bash"));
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
fn too_many_counters_give_a_warning() {
    bash(
        r#"
seq 1500 >in
streaming -input in -mapper "awk '{ print \"reporter:counter:ids,\" \$1 \",1\" >\"/dev/stderr\"; print }'"
grep -q '^1500 records read, 1500 written' stdout
says 'more than 1000 counters'
"#,
    );
}
