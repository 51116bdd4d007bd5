//! The seven scenarios of the classic MapReduce course lab (word count, indexer, map parallelism,
//! reduce parallelism, job count, early exit and crash), and the built-in jobs.

use std::collections::{BTreeMap, BTreeSet};

use mapreduce::{JobSpec, Program};
use world::testing::DEADLINE;

use super::harness::{Sandbox, sorted};

fn native(sandbox: &Sandbox, name: &str, arguments: &[&str], reduces: u32) -> JobSpec {
    JobSpec {
        program: Program::Native {
            name: name.to_owned(),
            arguments: arguments.iter().map(ToString::to_string).collect(),
        },
        inputs: vec![sandbox.text("in")],
        output: sandbox.text("out"),
        reduces,
        split_bytes: 2000,
        ..JobSpec::default()
    }
}

/// Eight files with overlapping words.
fn texts(sandbox: &Sandbox) -> Vec<(String, String)> {
    let text = |file: u32| {
        (0..400)
            .map(|n| format!("w{}{}", (n * (file + 3)) % 53, if n % 9 == 0 { "\n" } else { " " }))
            .collect()
    };
    let files: Vec<(String, String)> =
        (0..8).map(|file| (format!("t{file}"), text(file))).collect();
    for (name, text) in &files {
        sandbox.put(&format!("in/{name}"), text);
    }
    files
}

/// A barrier script that waits until `count` instances are running.
fn barrier_script(sandbox: &Sandbox, count: usize) -> String {
    let (dir, polls) = (sandbox.text("met"), DEADLINE.as_millis() / 50);
    std::fs::create_dir_all(&dir).unwrap();
    sandbox.script(
        "meet",
        &format!(
            "#!/bin/sh\ncat >/dev/null\ntouch {dir}/$$\ni=0\nwhile [ $(ls {dir} | wc -l) -lt {count} ]; do\n  i=$((i+1)); [ $i -gt {polls} ] && exit 1\n  sleep 0.05\ndone\necho met\n"
        ),
    )
}

#[test]
fn word_count() {
    let sandbox = Sandbox::new();
    let mut expected: BTreeMap<&str, u64> = BTreeMap::new();
    let files = texts(&sandbox);
    for word in files.iter().flat_map(|(_, text)| text.split_whitespace()) {
        *expected.entry(word).or_default() += 1;
    }
    let result = sandbox.run_spec(native(&sandbox, "wordcount", &[], 3)).unwrap();
    let lines: Vec<_> = expected.iter().map(|(word, count)| format!("{word}\t{count}")).collect();
    assert_eq!(sorted(&result.all()), sorted(&lines.join("\n")));
}

#[test]
fn indexer() {
    let sandbox = Sandbox::new();
    let files = texts(&sandbox);
    let mut expected: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, text) in &files {
        text.split_whitespace().for_each(|word| {
            expected.entry(word).or_default().insert(name);
        });
    }
    let result = sandbox.run_spec(native(&sandbox, "index", &[], 2)).unwrap();
    let line = |(word, names): (&&str, &BTreeSet<&str>)| {
        format!("{word}\t{}", names.iter().copied().collect::<Vec<_>>().join(" "))
    };
    let lines: Vec<_> = expected.iter().map(line).collect();
    assert_eq!(sorted(&result.all()), sorted(&lines.join("\n")));
}

#[test]
fn index_distinguishes_same_file_names() {
    let sandbox = Sandbox::new();
    sandbox.put("in/a/x", "both one");
    sandbox.put("in/b/x", "both");
    let result = sandbox.run_spec(native(&sandbox, "index", &[], 1)).unwrap();
    assert_eq!(result.all(), "both\ta/x b/x\none\ta/x\n");
}

#[test]
fn map_parallelism() {
    let sandbox = Sandbox::new();
    sandbox.put("in/a", "x\n");
    sandbox.put("in/b", "x\n");
    let script = barrier_script(&sandbox, 2);
    assert_eq!(sandbox.ok(&["-mapper", &script]).all(), "met\nmet\n");
}

#[test]
fn reduce_parallelism() {
    // One key for each partition.
    let sandbox = Sandbox::with("x\ny\n");
    let script = barrier_script(&sandbox, 2);
    assert_eq!(sandbox.ok(&["-reducer", &script, "-numReduceTasks", "2"]).all(), "met\nmet\n");
}

#[test]
fn job_count() {
    let sandbox = Sandbox::new();
    texts(&sandbox);
    let count = sandbox.text("count");
    let script = format!("sh -c 'cat >/dev/null; echo x >>{count}; sleep 0.05'");
    sandbox.ok(&["-mapper", &script]);
    assert_eq!(std::fs::read_to_string(&count).unwrap().lines().count(), 8);
}

#[test]
fn early_exit() {
    let sandbox = Sandbox::with("a\nb\nc\nd\n");
    // One reduce is much slower than the others, and the job must wait for it.
    let script = "sh -c '[ $mapreduce_task_partition = 1 ] && sleep 1; cat; echo end'";
    let result = sandbox.ok(&["-reducer", script, "-numReduceTasks", "3"]);
    assert!(result.parts.iter().all(|part| part.ends_with("end\n")), "{:?}", result.parts);
    let names = sandbox.names("out");
    assert_eq!(names, ["_SUCCESS", "part-00000", "part-00001", "part-00002"]);
    std::thread::sleep(std::time::Duration::from_millis(300));
    assert_eq!(sandbox.names("out"), names);
}

#[test]
fn real_time_crash() {
    let sandbox = Sandbox::new();
    let files = texts(&sandbox);
    let dir = sandbox.text("seen");
    std::fs::create_dir_all(&dir).unwrap();
    // The first attempt of some tasks kills itself midway, and that of another task hangs.
    let script = sandbox.script(
        "fragile",
        &format!(
            "#!/bin/sh\nme=$mapreduce_task_id\nif mkdir {dir}/$me 2>/dev/null; then\n  case $mapreduce_task_partition in\n    1|4) head -n 3; kill -9 $$;;\n    2) head -n 2; sleep 1000;;\n  esac\nfi\ntr ' ' '\\n' | grep .\n"
        ),
    );
    let options = ["-mapper", &script, "-reducer", "uniq -c", "-D", "mapreduce.task.timeout=3000"];
    let result = sandbox.ok(&options);
    let mut expected: BTreeMap<&str, u64> = BTreeMap::new();
    for word in files.iter().flat_map(|(_, text)| text.split_whitespace()) {
        *expected.entry(word).or_default() += 1;
    }
    let all = result.all();
    let counted: BTreeMap<&str, u64> = all
        .lines()
        .map(|line| line.trim().split_once(' ').unwrap())
        .map(|(count, word)| (word, count.parse().unwrap()))
        .collect();
    assert_eq!(counted, expected);
    assert_eq!(result.summary.failures, 3);
}

#[test]
fn grep_and_sort_order_their_output() {
    let sandbox = Sandbox::new();
    let lines: Vec<String> =
        (0..3000_u32).map(|n| format!("{:06} line", n.wrapping_mul(7919) % 10_007)).collect();
    sandbox.put("in/a", lines.join("\n"));
    let result = sandbox.run_spec(native(&sandbox, "grep", &["77"], 0)).unwrap();
    let matching: Vec<_> = lines.iter().filter(|line| line.contains("77")).cloned().collect();
    assert_eq!(result.all(), matching.join("\n") + "\n");
    assert_eq!(result.summary.counters.get("grep", "matches"), matching.len() as i64);
    std::fs::remove_dir_all(sandbox.path("out")).unwrap();
    let result = sandbox.run_spec(native(&sandbox, "sort", &["6", "lines"], 4)).unwrap();
    assert_eq!(result.all().lines().collect::<Vec<_>>(), sorted(&lines.join("\n")));
    assert!(result.parts.iter().all(|part| part.len() > 4000), "the ranges are uneven");
}

#[test]
fn fixed_length_records_are_sorted() {
    let sandbox = Sandbox::new();
    let record = |n: u32| format!("{:010}  {:086}\r\n", n.wrapping_mul(2_654_435_761), n);
    let records: Vec<String> = (0..2000).map(record).collect();
    sandbox.put("in/a", records.concat());
    let spec = JobSpec {
        records: mapreduce::RecordFormat::Fixed(100),
        ..native(&sandbox, "sort", &["10", "fixed"], 3)
    };
    let result = sandbox.run_spec(spec).unwrap();
    let mut expected = records.clone();
    expected.sort();
    assert!(result.all() == expected.concat());
}

#[test]
fn urls_are_counted() {
    let sandbox = Sandbox::new();
    let line = |url: &str| {
        format!("10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] \"GET {url} HTTP/1.0\" 200 1\n")
    };
    sandbox.put("in/1.log", line("/a").repeat(3) + &line("/b"));
    sandbox.put("in/2.log", line("/a") + "no request\n");
    let result = sandbox.run_spec(native(&sandbox, "urls", &[], 2)).unwrap();
    assert_eq!(sorted(&result.all()), ["/a\t4", "/b\t1"]);
    assert_eq!(result.summary.counters.get("urls", "other lines"), 1);
}

#[test]
fn link_graph_is_reversed() {
    let sandbox = Sandbox::new();
    sandbox.put("in/a.html", "<a href=\"/x\">x</a> <a href='/y#end'>\n<a href=\"/x\">\n");
    sandbox.put("in/b.html", "<p>\n<a href = \"/x\">");
    let result = sandbox.run_spec(native(&sandbox, "links", &[], 2)).unwrap();
    let (a, b) = (sandbox.text("in/a.html"), sandbox.text("in/b.html"));
    assert_eq!(sorted(&result.all()), [format!("/x\t{a} {b}"), format!("/y\t{a}")]);
    assert_eq!(result.summary.counters.get("links", "links"), 4);
}

#[test]
fn term_vectors_merge_documents_by_host() {
    let sandbox = Sandbox::new();
    sandbox.put("in/1", "http://a.org/1\tred red blue\nhttp://b.org/\tgreen\n");
    sandbox.put("in/2", "https://a.org:80/2\tblue green blue\nhttp://c.org\tx y z\n");
    let spec = || JobSpec { together: false, ..native(&sandbox, "vectors", &["2"], 3) };
    let result = sandbox.run_spec(spec()).unwrap();
    let expected = ["a.org\tblue:3 red:2", "b.org\tgreen:1", "c.org\tx:1 y:1"];
    assert_eq!(sorted(&result.all()), expected);
    assert_eq!(result.summary.counters.get("vectors", "documents"), 4);
}
