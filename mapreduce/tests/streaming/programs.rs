//! The rules of mappers, combiners and reducers, and of what they report.

use std::io::{Cursor, Write as _};

use crate::harness::{Sandbox, sorted};

/// Counts the words that come as lines, without knowing that they are sorted.
const COUNT: &str =
    "awk -F'\\t' '{ n[$1] += ($2 == \"\" ? 1 : $2) } END { for (w in n) print w \"\\t\" n[w] }'";

#[test]
fn the_classic_word_count_counts() {
    let ran = Sandbox::with("to be or not\nto be\n").ok(&[
        "-mapper",
        "tr ' ' '\\n'",
        "-reducer",
        "uniq -c",
    ]);
    let lines: Vec<Vec<&str>> =
        ran.parts[0].lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines, [["2", "be"], ["1", "not"], ["1", "or"], ["2", "to"]]);
}

#[test]
fn a_mapper_is_one_process_for_a_task() {
    let place = Sandbox::with("a\nb\nc\n");
    let ran = place.ok(&["-mapper", "sh -c 'wc -l'"]);
    assert_eq!(ran.all().trim(), "3");
}

#[test]
fn the_key_is_up_to_the_first_tab() {
    // With another order of values the key alone decides.
    let ran = Sandbox::with("b\t2\na\t9\nb\t1\n").ok(&[]);
    assert_eq!(ran.all(), "a\t9\nb\t2\nb\t1\n");
}

#[test]
fn a_reducer_reads_a_tab_behind_a_key_without_a_value() {
    let ran = Sandbox::with("b\na\t\n").ok(&["-reducer", "cat -A"]);
    assert_eq!(ran.all(), "a^I$\nb^I$\n");
}

#[test]
fn more_fields_and_another_separator_make_the_key() {
    let ran = Sandbox::with("11.12.1.2\n11.14.2.3\n11.11.4.1\n11.12.1.1\n").ok(&[
        "-D",
        "stream.map.output.field.separator=.",
        "-D",
        "stream.num.map.output.key.fields=3",
        "-reducer",
        "cat",
    ]);
    assert_eq!(ran.all(), "11.11.4\t1\n11.12.1\t2\n11.12.1\t1\n11.14.2\t3\n");
}

#[test]
fn the_reducer_reads_with_its_own_separator() {
    let ran = Sandbox::with("a\t1\n").ok(&[
        "-D",
        "stream.reduce.input.field.separator=|",
        "-reducer",
        "cat",
    ]);
    assert_eq!(ran.all(), "a|1\n");
}

#[test]
fn a_combiner_gets_sorted_lines_and_its_lines_are_reduced() {
    let place = Sandbox::with("a\nb\na\nb\nb\n".repeat(100));
    let ran = place.ok(&["-combiner", COUNT, "-reducer", COUNT]);
    assert_eq!(sorted(&ran.all()), ["a\t200", "b\t300"]);
    assert_eq!(ran.framework("Map output records"), 500);
    assert_eq!(ran.framework("Reduce input records"), 2);
}

#[test]
fn a_combiner_may_say_more_than_fits_in_memory() {
    let text: String = (0..5000).map(|number| format!("{}\n", number % 1000)).collect();
    let place = Sandbox::with(text);
    let more = "#!/usr/bin/awk -f\n{ for (i = 0; i < 30; i++) print $1 \"\\t\" i }\n";
    let more = place.script("more", more);
    let memory = "mapreduce.task.io.sort.mb=1";
    let ran = place.ok(&["-combiner", &more, "-reducer", "cat", "-D", memory]);
    let all = ran.all();
    let keys: Vec<&str> = all.lines().filter_map(|line| line.split('\t').next()).collect();
    assert!(keys.len() == 30 * 5000 && keys.is_sorted(), "{} lines", keys.len());
    assert!(ran.framework("Spilled Records") > 2 * 30 * 5000, "it was all in memory");
}

#[test]
fn a_combiner_that_changes_the_order_does_not_harm() {
    let ran = Sandbox::with("c\nb\na\n").ok(&["-combiner", "tac"]);
    assert_eq!(ran.all(), "a\nb\nc\n");
}

#[test]
fn shipped_files_are_in_the_working_directory() {
    let place = Sandbox::with("a\n");
    place.put("words.txt", "hello\n");
    let ran = place.ok(&["-file", "@/words.txt", "-mapper", "cat words.txt"]);
    assert_eq!(ran.all(), "hello\n");
}

#[test]
fn shipped_files_may_get_another_name_and_come_as_a_list() {
    let place = Sandbox::with("a\n");
    place.put("x/one", "1\n");
    place.put("x/two", "2\n");
    let ran = place.ok(&["-files", "@/x/one#first,@/x/two", "-mapper", "cat first two"]);
    assert_eq!(ran.all(), "1\n2\n");
}

#[test]
fn a_shipped_program_is_found_by_its_name() {
    let place = Sandbox::with("a\n");
    let script = place.script("my-mapper", "#!/bin/sh\ncat\necho mine\n");
    let ran = place.ok(&["-file", &script, "-mapper", "my-mapper"]);
    assert_eq!(ran.all(), "a\nmine\n");
}

#[test]
fn an_archive_is_unpacked_into_a_directory_of_its_name() {
    let place = Sandbox::with("a\n");
    place.put("stuff/words", "packed\n");
    let tar = std::process::Command::new("tar")
        .args(["-czf", &place.text("stuff.tar.gz"), "-C", &place.text("stuff"), "."])
        .status();
    assert!(tar.unwrap().success());
    let ran = place.ok(&["-archives", "@/stuff.tar.gz#lib", "-mapper", "cat lib/words"]);
    assert_eq!(ran.all(), "packed\n");
}

#[test]
fn a_program_may_be_in_an_archive() {
    let place = Sandbox::with("a\n");
    place.script("stuff/bin/tool", "#!/bin/sh\ncat\necho mine\n");
    let tar = std::process::Command::new("tar")
        .args(["-cf", &place.text("stuff.tar"), "-C", &place.text("stuff"), "."])
        .status();
    assert!(tar.unwrap().success());
    let ran = place.ok(&["-archives", "@/stuff.tar#lib", "-mapper", "lib/bin/tool"]);
    assert_eq!(ran.all(), "a\nmine\n");
}

/// A zip archive of one program.
fn zipped(name: &str) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
    let options = zip::write::SimpleFileOptions::default().unix_permissions(0o755);
    archive.start_file(name, options).unwrap();
    archive.write_all(b"#!/bin/sh\ncat\necho mine\n").unwrap();
    archive.finish().unwrap().into_inner()
}

#[test]
fn an_archive_may_be_zip_or_jar() {
    for name in ["stuff.zip", "stuff.jar"] {
        let place = Sandbox::with("a\n");
        place.put(name, zipped("bin/tool"));
        let archive = format!("@/{name}#lib");
        let ran = place.ok(&["-archives", &archive, "-mapper", "lib/bin/tool"]);
        assert_eq!(ran.all(), "a\nmine\n", "{name}");
    }
}

#[test]
fn an_archive_that_is_damaged_or_leads_out_of_its_directory_is_named() {
    let mut cut = zipped("tool");
    cut.truncate(40);
    for (bytes, why) in [(cut, "unpacking"), (zipped("../tool"), "leads out of the archive")] {
        let place = Sandbox::with("a\n");
        place.put("stuff.zip", bytes);
        let error = place.refused(&["-archives", "@/stuff.zip#lib", "-mapper", "cat"]);
        assert!(error.contains("lib.packed") && error.contains(why), "{error}");
    }
}

#[test]
fn the_reducer_aggregate_needs_no_program() {
    let place = Sandbox::with("LongValueSum:b\t2\nUniqValueCount:a\tx\nLongValueSum:b\t3\n");
    assert_eq!(place.ok(&["-reducer", "aggregate"]).all(), "b\t5\na\t1\n");
    for (line, why) in [("Sum:b\t1", "no such kind of total"), ("LongValueSum:b\tx", "no number")] {
        let error = Sandbox::with(line).refused(&["-reducer", "aggregate"]);
        assert!(error.contains(why) && error.contains(&line.replace('\t', "\\t")), "{error}");
    }
}

#[test]
fn counters_reported_on_standard_error_are_added_up() {
    let place = Sandbox::new();
    place.put("in/1", "a\na\n");
    place.put("in/2", "a\n");
    let script = "sh -c 'while read x; do echo reporter:counter:mine,lines seen,2 >&2; done'";
    let ran = place.ok(&["-mapper", script]);
    assert_eq!(ran.summary.counters.get("mine", "lines seen"), 6);
}

#[test]
fn a_program_may_count_down() {
    let say = |amount| format!("echo reporter:counter:mine,open,{amount} >&2");
    let script = format!("sh -c '{}; {}; cat'", say("5"), say("-7"));
    let ran = Sandbox::with("a\n").ok(&["-mapper", &script]);
    assert_eq!(ran.summary.counters.get("mine", "open"), -2);
}

#[test]
fn what_a_running_program_says_of_itself_and_counts_is_shown() {
    let place = Sandbox::with("a\nb\n");
    let script = place.script(
        "slow",
        "#!/bin/sh\necho reporter:status:half way >&2\necho reporter:counter:mine,seen,5 >&2\nuntil [ -e seen ]; do sleep 0.02; [ -e $1 ] && touch seen; done\ncat\n",
    );
    let end = place.text("end");
    let watch = mapreduce::Watch::default();
    let view = watch.page.subscribe();
    let looking = std::thread::spawn(move || {
        for _ in 0..1000 {
            std::thread::sleep(std::time::Duration::from_millis(20));
            let seen = view.borrow().clone();
            if seen.attempts.iter().any(|one| one.status == "half way") {
                std::fs::write(end, "").unwrap();
                return seen.counters.get("mine", "seen");
            }
        }
        0
    });
    let mapper = format!("{script} {}", place.text("end"));
    let ran = place.run_watched(&["-mapper", &mapper], &watch).unwrap();
    assert_eq!((looking.join().unwrap(), ran.summary.counters.get("mine", "seen")), (5, 5));
    assert_eq!(ran.all(), "a\nb\n");
}

#[test]
fn a_status_is_no_log_line_and_no_output() {
    let place = Sandbox::with("a\n");
    let ran = place.ok(&["-mapper", "sh -c 'echo reporter:status:half >&2; cat'"]);
    assert_eq!(ran.all(), "a\n");
}

#[test]
fn what_the_framework_counts_is_right() {
    let place = Sandbox::with("b x\na y\nb z\n");
    let ran = place.ok(&["-mapper", "tr ' ' '\\t'", "-reducer", "head -n 2"]);
    for (name, expected) in [
        ("Map input records", 3),
        ("Map output records", 3),
        ("Reduce input records", 3),
        ("Reduce input groups", 2),
        ("Reduce output records", 2),
    ] {
        assert_eq!(ran.framework(name), expected, "{name}");
    }
    assert_eq!(ran.summary.counters.input_bytes(), 12);
}

#[test]
fn a_program_need_not_read_all_of_its_input() {
    let place = Sandbox::with("a\n".repeat(200_000));
    let ran = place.ok(&["-mapper", "head -n 1", "-reducer", "head -n 1"]);
    assert_eq!(ran.all(), "a\n");
}

#[test]
fn what_a_program_started_ends_with_it() {
    let place = Sandbox::with("a\n");
    let mark = place.text("pid");
    let script = format!("sh -c 'sleep 1000 >/dev/null 2>&1 & echo $! >{mark}; cat'");
    place.ok(&["-mapper", &script]);
    let pid = std::fs::read_to_string(&mark).unwrap();
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
    assert!(stat.is_empty() || stat.contains(") Z "), "{stat}");
}
