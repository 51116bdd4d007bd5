//! Error messages, retries and cleanup of failing streaming jobs.

use super::harness::Sandbox;

#[test]
fn job_fails_after_four_attempts() {
    let sandbox = Sandbox::with("a\n");
    let count = sandbox.text("attempts");
    let script = format!("sh -c 'echo x >>{count}; exit 3'");
    let error = sandbox.error_of(&["-mapper", &script]);
    assert!(error.contains("map 0 failed 4 times") && error.contains("exit code 3"), "{error}");
    assert_eq!(std::fs::read_to_string(&count).unwrap().lines().count(), 4);
}

#[test]
fn attempt_limit_is_configurable() {
    let sandbox = Sandbox::with("a\n");
    let error = sandbox.error_of(&["-mapper", "false", "-D", "mapreduce.map.maxattempts=1"]);
    assert!(error.contains("failed 1 times"), "{error}");
    let error = sandbox.error_of(&["-reducer", "false", "-D", "mapreduce.reduce.maxattempts=2"]);
    assert!(error.contains("reduce 0 failed 2 times"), "{error}");
}

#[test]
fn error_shows_split_and_stderr_tail() {
    let sandbox = Sandbox::with("a\n".repeat(100));
    let script = "sh -c 'seq 1 30 >&2; echo the reason >&2; exit 1'";
    let error = sandbox.error_of(&["-mapper", script]);
    assert!(error.contains("in/a.txt") && error.contains("split of 200 bytes"), "{error}");
    assert!(error.contains("the reason") && error.contains("\n30\n"), "{error}");
    assert!(!error.contains("\n5\n"), "the error must contain only the last lines: {error}");
}

#[test]
fn error_shows_reported_record() {
    let script = "sh -c 'i=0; while read x; do [ $i = 7 ] && exit 1; i=$((i+1)); echo reporter:counter:SkippingTaskCounters,MapProcessedRecords,1 >&2; done'";
    let error = Sandbox::with("a\n".repeat(20)).error_of(&["-mapper", script]);
    assert!(error.contains("record 7"), "{error}");
}

#[test]
fn error_shows_signal() {
    let error = Sandbox::with("a\n").error_of(&["-mapper", "sh -c 'kill -9 $$'"]);
    assert!(error.contains("signal 9"), "{error}");
}

#[test]
fn failing_combiner_or_reducer_fails_job() {
    let error = Sandbox::with("a\n").error_of(&["-reducer", "false"]);
    assert!(error.contains("reduce 0 failed"), "{error}");
    let error = Sandbox::with("a\n").error_of(&["-combiner", "false"]);
    assert!(error.contains("map 0 failed"), "{error}");
}

#[test]
fn missing_program_error_has_a_hint() {
    let error = Sandbox::with("a\n").error_of(&["-mapper", "no-such-program-here -x"]);
    assert!(error.contains("cannot run no-such-program-here -x"), "{error}");
    assert!(error.contains("-file"), "{error}");
}

#[test]
fn missing_interpreter_is_reported() {
    let sandbox = Sandbox::with("a\n");
    let script = sandbox.script("bad", "#!/no/such/interpreter\n");
    let error = sandbox.error_of(&["-file", &script, "-mapper", "./bad"]);
    assert!(error.contains("interpreter"), "{error}");
}

#[test]
fn exit_code_can_be_ignored() {
    let result = Sandbox::with("a\nb\n").ok(&[
        "-mapper",
        "grep nothing",
        "-D",
        "stream.non.zero.exit.is.failure=False",
    ]);
    assert_eq!(result.all(), "");
}

#[test]
fn real_time_silent_program_times_out() {
    let sandbox = Sandbox::with("a\n");
    let options = ["-D", "mapreduce.task.timeout=2000", "-D", "mapreduce.map.maxattempts=1"];
    let script = "sh -c 'echo waits for nothing >&2; exec sleep 1000'";
    let error =
        sandbox.error_of(&["-mapper", script, options[0], options[1], options[2], options[3]]);
    assert!(error.contains("mapreduce.task.timeout"), "{error}");
    assert!(error.contains("standard error:\nwaits for nothing"), "{error}");
}

#[test]
fn failed_job_can_be_resubmitted() {
    let sandbox = Sandbox::with("a\n");
    sandbox.error_of(&["-mapper", "false"]);
    assert!(!sandbox.path("out").exists());
    assert_eq!(sandbox.ok(&[]).all(), "a\n");
}

#[test]
fn failed_attempt_counters_are_dropped() {
    let sandbox = Sandbox::with("a\n");
    let mark = sandbox.text("failed-once");
    let script = format!(
        "sh -c 'echo reporter:counter:g,n,1 >&2; cat; [ -e {mark} ] || {{ touch {mark}; exit 1; }}'"
    );
    let result = sandbox.ok(&["-mapper", &script]);
    assert_eq!((result.summary.counters.get("g", "n"), result.summary.failures), (1, 1));
    assert_eq!(result.framework("Map input records"), 1);
}

#[test]
fn missing_shipped_file_is_reported() {
    let sandbox = Sandbox::with("a\n");
    let error = sandbox.error_of(&["-file", "@/none.txt", "-mapper", "cat"]);
    assert!(error.contains("none.txt"), "{error}");
}

#[test]
fn invalid_output_path_is_reported() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("file", "x");
    let error = sandbox.run_only(&["-input", "@/in", "-output", "@/file/out"]).err().unwrap();
    assert!(error.contains("file/out"), "{error}");
}

#[test]
fn bad_records_are_skipped_if_allowed() {
    // Records 3 and 7 are bad, and the program reports its progress.
    let script = "sh -c 'while read x; do case $x in bad*) exit 1;; esac; echo $x; echo reporter:counter:SkippingTaskCounters,MapProcessedRecords,1 >&2; done'";
    let text = "a\nb\nc\nbad1\nd\ne\nf\nbad2\ng\nh\n";
    let skip = "mapreduce.map.skip.maxrecords=2";
    let result = Sandbox::with(text).ok(&["-mapper", script, "-D", skip]);
    assert_eq!(result.all(), "a\nb\nc\nd\ne\nf\ng\nh\n");
    assert_eq!(result.framework("Map skipped records"), 2);
    assert_eq!(result.framework("Map input records"), 8);
    let error = Sandbox::with(text).error_of(&["-mapper", script]);
    assert!(error.contains("record 3"), "{error}");
}

/// A reducer that counts the values of each key, reports its progress, and fails on bad keys.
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
fn bad_keys_are_skipped_if_allowed() {
    let text = "bad1\nc\nbad1\nd\nbad2\nd\na\n";
    let sandbox = Sandbox::with(text);
    let reducer = sandbox.script("reducer", COUNTING);
    let result = sandbox.ok(&["-reducer", &reducer, "-D", "mapreduce.reduce.skip.maxgroups=2"]);
    assert_eq!(result.all(), "a 1\nc 1\nd 2\n");
    let counted = ["Reduce skipped groups", "Reduce skipped records", "Reduce input groups"];
    assert_eq!(counted.map(|name| result.framework(name)), [2, 3, 3]);
    let skips: Vec<_> =
        result.summary.skips.iter().map(|skip| (skip.describe(), &skip.reason)).collect();
    assert!(skips[0].0 == "group 1" && skips[0].1.contains("the key bad1: "), "{skips:?}");
    assert!(skips[1].0 == "group 2" && skips[1].1.contains("the key bad2: "), "{skips:?}");
    let sandbox = Sandbox::with("bad1\nc\n");
    let reducer = sandbox.script("reducer", COUNTING);
    let error = sandbox.error_of(&["-reducer", &reducer]);
    assert!(
        error.contains("reduce 0 failed 4 times") && error.contains("the key bad1: "),
        "{error}"
    );
}

#[test]
fn aggregate_skips_bad_key_if_allowed() {
    let sandbox = Sandbox::with("LongValueSum:a\t1\nLongValueSum:b\tx\nLongValueSum:c\t2\n");
    let options = ["-reducer", "aggregate", "-D", "mapreduce.reduce.skip.maxgroups=1"];
    let result = sandbox.ok(&options);
    assert_eq!(
        (result.all().as_str(), result.framework("Reduce skipped groups")),
        ("a\t1\nc\t2\n", 1)
    );
}

#[test]
fn unknown_priority_is_reported() {
    let error = Sandbox::with("a\n").error_of(&["-D", "mapreduce.job.priority=URGENT"]);
    assert!(error.contains("URGENT"), "{error}");
    assert_eq!(Sandbox::with("a\n").ok(&["-D", "mapreduce.job.priority=VERY_HIGH"]).all(), "a\n");
}

#[test]
fn debug_script_output_is_in_the_error() {
    let sandbox = Sandbox::with("a\n");
    // The arguments are stdout, stderr, syslog and the job properties.
    let script = sandbox.script(
        "debug",
        "#!/bin/sh\necho \"$# files, said: $(cat \"$2\")\"\ngrep -o '<name>my.own</name><value>a&lt;b</value>' \"$4\"\nls left\n",
    );
    for (option, program) in [("-mapdebug", "-mapper"), ("-reducedebug", "-reducer")] {
        let failing = "sh -c 'touch left; echo oh no >&2; exit 1'";
        let error = sandbox.error_of(&["-D", "my.own=a<b", program, failing, option, &script]);
        let expected = "4 files, said: oh no\n<name>my.own</name><value>a&lt;b</value>\nleft";
        assert!(error.contains(expected), "{option}: {error}");
    }
}
