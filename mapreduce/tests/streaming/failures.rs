//! The rules of failures: what is told, and that nothing half-done stays.

use crate::harness::Sandbox;

#[test]
fn a_program_that_ends_with_an_error_fails_the_job_after_four_attempts() {
    let place = Sandbox::with("a\n");
    let count = place.text("attempts");
    let script = format!("sh -c 'echo x >>{count}; exit 3'");
    let error = place.refused(&["-mapper", &script]);
    assert!(error.contains("map 0 failed 4 times") && error.contains("exit code 3"), "{error}");
    assert_eq!(std::fs::read_to_string(&count).unwrap().lines().count(), 4);
}

#[test]
fn the_number_of_attempts_may_be_given() {
    let place = Sandbox::with("a\n");
    let error = place.refused(&["-mapper", "false", "-D", "mapreduce.map.maxattempts=1"]);
    assert!(error.contains("failed 1 times"), "{error}");
    let error = place.refused(&["-reducer", "false", "-D", "mapreduce.reduce.maxattempts=2"]);
    assert!(error.contains("reduce 0 failed 2 times"), "{error}");
}

#[test]
fn an_error_names_the_split_and_the_last_lines_of_standard_error() {
    let place = Sandbox::with("a\n".repeat(100));
    let script = "sh -c 'seq 1 30 >&2; echo the reason >&2; exit 1'";
    let error = place.refused(&["-mapper", script]);
    assert!(error.contains("in/a.txt") && error.contains("split of 200 bytes"), "{error}");
    assert!(error.contains("the reason") && error.contains("\n30\n"), "{error}");
    assert!(!error.contains("\n5\n"), "only the last lines are told: {error}");
}

#[test]
fn a_record_that_the_program_says_it_was_at_is_named() {
    let script = "sh -c 'i=0; while read x; do [ $i = 7 ] && exit 1; i=$((i+1)); echo reporter:counter:SkippingTaskCounters,MapProcessedRecords,1 >&2; done'";
    let error = Sandbox::with("a\n".repeat(20)).refused(&["-mapper", script]);
    assert!(error.contains("record 7"), "{error}");
}

#[test]
fn a_program_killed_by_a_signal_is_told_so() {
    let error = Sandbox::with("a\n").refused(&["-mapper", "sh -c 'kill -9 $$'"]);
    assert!(error.contains("signal 9"), "{error}");
}

#[test]
fn a_failing_combiner_or_reducer_fails_the_job() {
    let error = Sandbox::with("a\n").refused(&["-reducer", "false"]);
    assert!(error.contains("reduce 0 failed"), "{error}");
    let error = Sandbox::with("a\n").refused(&["-combiner", "false"]);
    assert!(error.contains("map 0 failed"), "{error}");
}

#[test]
fn a_missing_program_is_named_with_what_to_do() {
    let error = Sandbox::with("a\n").refused(&["-mapper", "no-such-program-here -x"]);
    assert!(error.contains("no-such-program-here -x cannot be run"), "{error}");
    assert!(error.contains("-file"), "{error}");
}

#[test]
fn a_missing_interpreter_is_told() {
    let place = Sandbox::with("a\n");
    let script = place.script("bad", "#!/no/such/interpreter\n");
    let error = place.refused(&["-file", &script, "-mapper", "./bad"]);
    assert!(error.contains("interpreter"), "{error}");
}

#[test]
fn the_exit_code_may_be_declared_meaningless() {
    let ran = Sandbox::with("a\nb\n").ok(&[
        "-mapper",
        "grep nothing",
        "-D",
        "stream.non.zero.exit.is.failure=False",
    ]);
    assert_eq!(ran.all(), "");
}

#[test]
fn a_silent_program_is_killed_after_the_timeout_and_its_last_lines_are_told() {
    let place = Sandbox::with("a\n");
    let options = ["-D", "mapreduce.task.timeout=2000", "-D", "mapreduce.map.maxattempts=1"];
    let script = "sh -c 'echo waits for nothing >&2; exec sleep 1000'";
    let error = place.refused(&["-mapper", script, options[0], options[1], options[2], options[3]]);
    assert!(error.contains("mapreduce.task.timeout"), "{error}");
    assert!(error.contains("standard error:\nwaits for nothing"), "{error}");
}

#[test]
fn a_failed_job_leaves_no_output_and_can_be_submitted_again() {
    let place = Sandbox::with("a\n");
    place.refused(&["-mapper", "false"]);
    assert!(!place.path("out").exists());
    assert_eq!(place.ok(&[]).all(), "a\n");
}

#[test]
fn counters_of_failed_attempts_do_not_count() {
    let place = Sandbox::with("a\n");
    let mark = place.text("failed-once");
    let script = format!(
        "sh -c 'echo reporter:counter:g,n,1 >&2; cat; [ -e {mark} ] || {{ touch {mark}; exit 1; }}'"
    );
    let ran = place.ok(&["-mapper", &script]);
    assert_eq!((ran.summary.counters.get("g", "n"), ran.summary.failures), (1, 1));
    assert_eq!(ran.framework("Map input records"), 1);
}

#[test]
fn a_file_to_be_given_along_that_is_not_there_is_named() {
    let place = Sandbox::with("a\n");
    let error = place.refused(&["-file", "@/none.txt", "-mapper", "cat"]);
    assert!(error.contains("none.txt"), "{error}");
}

#[test]
fn an_unreadable_output_place_is_told_before_anything_runs() {
    let place = Sandbox::with("a\n");
    place.put("file", "x");
    let error = place.run_only(&["-input", "@/in", "-output", "@/file/out"]).err().unwrap();
    assert!(error.contains("file/out"), "{error}");
}

#[test]
fn records_on_which_the_program_fails_twice_are_skipped_when_allowed() {
    // Lines 3 and 7 of ten are bad; the program tells how far it is.
    let script = "sh -c 'while read x; do case $x in bad*) exit 1;; esac; echo $x; echo reporter:counter:SkippingTaskCounters,MapProcessedRecords,1 >&2; done'";
    let text = "a\nb\nc\nbad1\nd\ne\nf\nbad2\ng\nh\n";
    let skip = "mapreduce.map.skip.maxrecords=2";
    let ran = Sandbox::with(text).ok(&["-mapper", script, "-D", skip]);
    assert_eq!(ran.all(), "a\nb\nc\nd\ne\nf\ng\nh\n");
    assert_eq!(ran.framework("Map skipped records"), 2);
    assert_eq!(ran.framework("Map input records"), 8);
    let error = Sandbox::with(text).refused(&["-mapper", script]);
    assert!(error.contains("record 3"), "{error}");
}

/// A reducer that counts the values of each key, tells how many keys it has done, and fails on bad ones.
const COUNTING: &str = r#"#!/bin/sh
done_one() { [ -z "$key" ] && return; echo "$key $n"; echo reporter:counter:SkippingTaskCounters,ReduceProcessedGroups,1 >&2; }
echo reporter:counter:SkippingTaskCounters,ReduceProcessedGroups,0 >&2
while read -r next value; do
    [ "$next" = "$key" ] || { done_one; key=$next; n=0; }
    case $key in bad*) exit 1;; esac
    n=$((n+1))
done
done_one
"#;

#[test]
fn keys_on_which_the_reducer_fails_twice_are_skipped_when_allowed() {
    let text = "bad1\nc\nbad1\nd\nbad2\nd\na\n";
    let place = Sandbox::with(text);
    let reducer = place.script("reducer", COUNTING);
    let ran = place.ok(&["-reducer", &reducer, "-D", "mapreduce.reduce.skip.maxgroups=2"]);
    assert_eq!(ran.all(), "a 1\nc 1\nd 2\n");
    let counted = ["Reduce skipped groups", "Reduce skipped records", "Reduce input groups"];
    assert_eq!(counted.map(|name| ran.framework(name)), [2, 3, 3]);
    let skips: Vec<_> =
        ran.summary.skips.iter().map(|skip| (skip.describe(), &skip.reason)).collect();
    assert!(skips[0].0 == "group 1" && skips[0].1.contains("the key bad1: "), "{skips:?}");
    assert!(skips[1].0 == "group 2" && skips[1].1.contains("the key bad2: "), "{skips:?}");
    let place = Sandbox::with("bad1\nc\n");
    let reducer = place.script("reducer", COUNTING);
    let error = place.refused(&["-reducer", &reducer]);
    assert!(
        error.contains("reduce 0 failed 4 times") && error.contains("the key bad1: "),
        "{error}"
    );
}

#[test]
fn a_key_that_aggregate_cannot_add_up_is_skipped_when_allowed() {
    let place = Sandbox::with("LongValueSum:a\t1\nLongValueSum:b\tx\nLongValueSum:c\t2\n");
    let options = ["-reducer", "aggregate", "-D", "mapreduce.reduce.skip.maxgroups=1"];
    let ran = place.ok(&options);
    assert_eq!((ran.all().as_str(), ran.framework("Reduce skipped groups")), ("a\t1\nc\t2\n", 1));
}

#[test]
fn a_priority_that_is_none_is_named() {
    let error = Sandbox::with("a\n").refused(&["-D", "mapreduce.job.priority=URGENT"]);
    assert!(error.contains("URGENT"), "{error}");
    assert_eq!(Sandbox::with("a\n").ok(&["-D", "mapreduce.job.priority=VERY_HIGH"]).all(), "a\n");
}

#[test]
fn a_debug_script_sees_what_a_failed_task_left_and_its_word_is_told() {
    let place = Sandbox::with("a\n");
    // Standard output, standard error, log, properties.
    let script = place.script(
        "debug",
        "#!/bin/sh\necho \"$# files, said: $(cat \"$2\")\"\ngrep -o '<name>my.own</name><value>a&lt;b</value>' \"$4\"\nls left\n",
    );
    for (option, program) in [("-mapdebug", "-mapper"), ("-reducedebug", "-reducer")] {
        let failing = "sh -c 'touch left; echo oh no >&2; exit 1'";
        let error = place.refused(&["-D", "my.own=a<b", program, failing, option, &script]);
        let told = "4 files, said: oh no\n<name>my.own</name><value>a&lt;b</value>\nleft";
        assert!(error.contains(told), "{option}: {error}");
    }
}
