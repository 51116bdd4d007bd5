//! Mapper, combiner and reducer programs, shipped files, and `reporter:` lines.

use std::io::{Cursor, Write as _};

use world::testing::block_until;

use super::harness::{Sandbox, sorted};

/// Sums the counts of each word, without relying on sorted input.
const COUNT: &str =
    "awk -F'\\t' '{ n[$1] += ($2 == \"\" ? 1 : $2) } END { for (w in n) print w \"\\t\" n[w] }'";

#[test]
fn word_count_with_shell_tools() {
    let result = Sandbox::with("to be or not\nto be\n").ok(&[
        "-mapper",
        "tr ' ' '\\n'",
        "-reducer",
        "uniq -c",
    ]);
    let lines: Vec<Vec<&str>> =
        result.parts[0].lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines, [["2", "be"], ["1", "not"], ["1", "or"], ["2", "to"]]);
}

#[test]
fn one_mapper_process_per_task() {
    let sandbox = Sandbox::with("a\nb\nc\n");
    let result = sandbox.ok(&["-mapper", "sh -c 'wc -l'"]);
    assert_eq!(result.all().trim(), "3");
}

#[test]
fn key_ends_at_first_tab() {
    // Only the key affects the order, so values keep their input order.
    let result = Sandbox::with("b\t2\na\t9\nb\t1\n").ok(&[]);
    assert_eq!(result.all(), "a\t9\nb\t2\nb\t1\n");
}

#[test]
fn reducer_gets_tab_after_empty_value() {
    let result = Sandbox::with("b\na\t\n").ok(&["-reducer", "cat -A"]);
    assert_eq!(result.all(), "a^I$\nb^I$\n");
}

#[test]
fn custom_key_fields_and_separator() {
    let result = Sandbox::with("11.12.1.2\n11.14.2.3\n11.11.4.1\n11.12.1.1\n").ok(&[
        "-D",
        "stream.map.output.field.separator=.",
        "-D",
        "stream.num.map.output.key.fields=3",
        "-reducer",
        "cat",
    ]);
    assert_eq!(result.all(), "11.11.4\t1\n11.12.1\t2\n11.12.1\t1\n11.14.2\t3\n");
}

#[test]
fn custom_reducer_input_separator() {
    let result = Sandbox::with("a\t1\n").ok(&[
        "-D",
        "stream.reduce.input.field.separator=|",
        "-reducer",
        "cat",
    ]);
    assert_eq!(result.all(), "a|1\n");
}

#[test]
fn combiner_output_is_reduced() {
    let sandbox = Sandbox::with("a\nb\na\nb\nb\n".repeat(100));
    let result = sandbox.ok(&["-combiner", COUNT, "-reducer", COUNT]);
    assert_eq!(sorted(&result.all()), ["a\t200", "b\t300"]);
    assert_eq!(result.framework("Map output records"), 500);
    assert_eq!(result.framework("Reduce input records"), 2);
}

#[test]
fn combiner_output_can_spill() {
    let text: String = (0..5000).map(|number| format!("{}\n", number % 1000)).collect();
    let sandbox = Sandbox::with(text);
    let more = "#!/usr/bin/awk -f\n{ for (i = 0; i < 30; i++) print $1 \"\\t\" i }\n";
    let more = sandbox.script("more", more);
    let memory = "mapreduce.task.io.sort.mb=1";
    let result = sandbox.ok(&["-combiner", &more, "-reducer", "cat", "-D", memory]);
    let all = result.all();
    let keys: Vec<&str> = all.lines().filter_map(|line| line.split('\t').next()).collect();
    assert!(keys.len() == 30 * 5000 && keys.is_sorted(), "{} lines", keys.len());
    assert!(
        result.framework("Spilled Records") > 2 * 30 * 5000,
        "the combiner output did not spill"
    );
}

#[test]
fn combiner_may_reorder_lines() {
    let result = Sandbox::with("c\nb\na\n").ok(&["-combiner", "tac"]);
    assert_eq!(result.all(), "a\nb\nc\n");
}

#[test]
fn shipped_files_are_in_working_directory() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("words.txt", "hello\n");
    let result = sandbox.ok(&["-file", "@/words.txt", "-mapper", "cat words.txt"]);
    assert_eq!(result.all(), "hello\n");
}

#[test]
fn shipped_files_can_be_renamed() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("x/one", "1\n");
    sandbox.put("x/two", "2\n");
    let result = sandbox.ok(&["-files", "@/x/one#first,@/x/two", "-mapper", "cat first two"]);
    assert_eq!(result.all(), "1\n2\n");
}

#[test]
fn shipped_program_is_on_path() {
    let sandbox = Sandbox::with("a\n");
    let script = sandbox.script("my-mapper", "#!/bin/sh\ncat\necho mine\n");
    let result = sandbox.ok(&["-file", &script, "-mapper", "my-mapper"]);
    assert_eq!(result.all(), "a\nmine\n");
}

#[test]
fn archive_is_unpacked() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("stuff/words", "packed\n");
    let tar = std::process::Command::new("tar")
        .args(["-czf", &sandbox.text("stuff.tar.gz"), "-C", &sandbox.text("stuff"), "."])
        .status();
    assert!(tar.unwrap().success());
    let result = sandbox.ok(&["-archives", "@/stuff.tar.gz#lib", "-mapper", "cat lib/words"]);
    assert_eq!(result.all(), "packed\n");
}

#[test]
fn program_can_be_in_an_archive() {
    let sandbox = Sandbox::with("a\n");
    sandbox.script("stuff/bin/tool", "#!/bin/sh\ncat\necho mine\n");
    let tar = std::process::Command::new("tar")
        .args(["-cf", &sandbox.text("stuff.tar"), "-C", &sandbox.text("stuff"), "."])
        .status();
    assert!(tar.unwrap().success());
    let result = sandbox.ok(&["-archives", "@/stuff.tar#lib", "-mapper", "lib/bin/tool"]);
    assert_eq!(result.all(), "a\nmine\n");
}

/// A zip archive that contains one program.
fn zipped(name: &str) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default().unix_permissions(0o755);
    archive.start_file(name, options).unwrap();
    archive.write_all(b"#!/bin/sh\ncat\necho mine\n").unwrap();
    archive.finish().unwrap().into_inner()
}

#[test]
fn zip_and_jar_archives() {
    for name in ["stuff.zip", "stuff.jar"] {
        let sandbox = Sandbox::with("a\n");
        sandbox.put(name, zipped("bin/tool"));
        let archive = format!("@/{name}#lib");
        let result = sandbox.ok(&["-archives", &archive, "-mapper", "lib/bin/tool"]);
        assert_eq!(result.all(), "a\nmine\n", "{name}");
    }
}

#[test]
fn bad_archives_are_reported() {
    let mut cut = zipped("tool");
    cut.truncate(40);
    for (bytes, reason) in [(cut, "unpacking"), (zipped("../tool"), "is outside the archive")] {
        let sandbox = Sandbox::with("a\n");
        sandbox.put("stuff.zip", bytes);
        let error = sandbox.error_of(&["-archives", "@/stuff.zip#lib", "-mapper", "cat"]);
        assert!(error.contains("/lib: ") && error.contains(reason), "{error}");
    }
}

#[test]
fn aggregate_reducer() {
    let sandbox = Sandbox::with("LongValueSum:b\t2\nUniqValueCount:a\tx\nLongValueSum:b\t3\n");
    assert_eq!(sandbox.ok(&["-reducer", "aggregate"]).all(), "b\t5\na\t1\n");
    for (line, reason) in
        [("Sum:b\t1", "unknown aggregator"), ("LongValueSum:b\tx", "not a number")]
    {
        let error = Sandbox::with(line).error_of(&["-reducer", "aggregate"]);
        assert!(error.contains(reason) && error.contains(&line.replace('\t', "\\t")), "{error}");
    }
}

#[test]
fn reported_counters_are_summed() {
    let sandbox = Sandbox::new();
    sandbox.put("in/1", "a\na\n");
    sandbox.put("in/2", "a\n");
    let script = "sh -c 'while read x; do echo reporter:counter:mine,lines seen,2 >&2; done'";
    let result = sandbox.ok(&["-mapper", script]);
    assert_eq!(result.summary.counters.get("mine", "lines seen"), 6);
}

#[test]
fn counters_can_be_decremented() {
    let report = |amount| format!("echo reporter:counter:mine,open,{amount} >&2");
    let script = format!("sh -c '{}; {}; cat'", report("5"), report("-7"));
    let result = Sandbox::with("a\n").ok(&["-mapper", &script]);
    assert_eq!(result.summary.counters.get("mine", "open"), -2);
}

#[test]
fn live_status_and_counters_are_shown() {
    let sandbox = Sandbox::with("a\nb\n");
    let script = sandbox.script(
        "slow",
        "#!/bin/sh\necho reporter:status:half way >&2\necho reporter:counter:mine,seen,5 >&2\nuntil [ -e seen ]; do sleep 0.02; [ -e $1 ] && touch seen; done\ncat\n",
    );
    let end = sandbox.text("end");
    let watch = mapreduce::Watch::default();
    let view = watch.page.subscribe();
    let observer = std::thread::spawn(move || {
        let is_shown = || view.borrow().attempts.iter().any(|one| one.status == "half way");
        block_until("the status is shown", is_shown);
        block_until("the counter is shown", || view.borrow().counters.get("mine", "seen") == 5);
        std::fs::write(end, "").unwrap();
    });
    let mapper = format!("{script} {}", sandbox.text("end"));
    let result = sandbox.run_watched(&["-mapper", &mapper], &watch).unwrap();
    observer.join().unwrap();
    assert_eq!(result.summary.counters.get("mine", "seen"), 5);
    assert_eq!(result.all(), "a\nb\n");
}

#[test]
fn status_line_is_not_output() {
    let sandbox = Sandbox::with("a\n");
    let result = sandbox.ok(&["-mapper", "sh -c 'echo reporter:status:half >&2; cat'"]);
    assert_eq!(result.all(), "a\n");
}

#[test]
fn framework_counters_are_correct() {
    let sandbox = Sandbox::with("b x\na y\nb z\n");
    let result = sandbox.ok(&["-mapper", "tr ' ' '\\t'", "-reducer", "head -n 2"]);
    for (name, expected) in [
        ("Map input records", 3),
        ("Map output records", 3),
        ("Reduce input records", 3),
        ("Reduce input groups", 2),
        ("Reduce output records", 2),
    ] {
        assert_eq!(result.framework(name), expected, "{name}");
    }
    assert_eq!(result.summary.counters.input_bytes(), 12);
}

#[test]
fn program_may_stop_reading_early() {
    let sandbox = Sandbox::with("a\n".repeat(200_000));
    let result = sandbox.ok(&["-mapper", "head -n 1", "-reducer", "head -n 1"]);
    assert_eq!(result.all(), "a\n");
}

#[test]
fn child_processes_are_killed() {
    let sandbox = Sandbox::with("a\n");
    let mark = sandbox.text("pid");
    let script = format!("sh -c 'sleep 1000 >/dev/null 2>&1 & echo $! >{mark}; cat'");
    sandbox.ok(&["-mapper", &script]);
    let pid = std::fs::read_to_string(&mark).unwrap();
    // A process needs the processor to die.
    block_until("the child is dead", || {
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        stat.is_empty() || stat.contains(") Z ")
    });
}
