//! Partitioning and sort order.

use super::harness::{Sandbox, sorted};

const COMPARATOR: &str = "mapreduce.job.output.key.comparator.class=org.apache.hadoop.mapred.lib.KeyFieldBasedComparator";
const PARTITIONER: [&str; 2] =
    ["-partitioner", "org.apache.hadoop.mapred.lib.KeyFieldBasedPartitioner"];

#[test]
fn keys_sort_in_byte_order() {
    let result = Sandbox::with("b\nB\na\n10\n9\n\u{e9}\n").ok(&[]);
    assert_eq!(result.all(), "10\n9\nB\na\nb\n\u{e9}\n");
}

#[test]
fn equal_keys_share_a_partition() {
    let sandbox =
        Sandbox::with((0..600).map(|n| format!("key{}\t{n}\n", n % 50)).collect::<String>());
    let split = ["-D", "mapred.max.split.size=700"];
    let result = sandbox.ok(&["-numReduceTasks", "4", "-reducer", "cut -f1", split[0], split[1]]);
    let mut seen: Vec<_> = result
        .parts
        .iter()
        .flat_map(|part| {
            let mut keys = sorted(part);
            keys.dedup();
            keys
        })
        .collect();
    let all = seen.len();
    seen.sort_unstable();
    seen.dedup();
    assert_eq!((seen.len(), all), (50, 50));
    assert!(result.parts.iter().all(|part| !part.is_empty()));
}

#[test]
fn partitioning_matches_hadoop() {
    // (31 + byte) & MAX % 3 for keys of one byte.
    let result = Sandbox::with("a\nb\nc\nd\n").ok(&["-numReduceTasks", "3"]);
    let of = |byte: u32| (31 + byte) % 3;
    for (key, byte) in [("a", 97), ("b", 98), ("c", 99), ("d", 100)] {
        assert!(
            result.parts[of(byte) as usize].lines().any(|line| line.trim_end() == key),
            "{key}: {:?}",
            result.parts
        );
    }
}

#[test]
fn values_keep_input_order() {
    let text: String = (0..500).map(|n| format!("{}\t{n:03}\n", n % 3)).collect();
    let result = Sandbox::with(text).ok(&["-D", "mapred.max.split.size=200"]);
    let lines: Vec<_> = result.parts[0].lines().collect();
    assert_eq!(lines, sorted(&result.parts[0]));
}

#[test]
fn reverse_numeric_sort() {
    let result = Sandbox::with("9\n10\n-1\n100\n").ok(&[
        "-D",
        COMPARATOR,
        "-D",
        "mapreduce.partition.keycomparator.options=-nr",
    ]);
    assert_eq!(result.all(), "100\n10\n9\n-1\n");
}

#[test]
fn sort_by_key_field() {
    let result = Sandbox::with("a.2.x\nb.10.y\nc.1.z\n").ok(&[
        "-D",
        COMPARATOR,
        "-D",
        "mapreduce.map.output.key.field.separator=.",
        "-D",
        "mapreduce.partition.keycomparator.options=-k2,2nr",
    ]);
    assert_eq!(result.all(), "b.10.y\na.2.x\nc.1.z\n");
}

#[test]
fn secondary_sort() {
    let text: String =
        (0..300).map(|n| format!("user{}\t{}\n", n % 10, (n * 7919) % 1000)).collect();
    let sandbox = Sandbox::with(text);
    let result = sandbox.ok(&[
        PARTITIONER[0],
        PARTITIONER[1],
        "-numReduceTasks",
        "3",
        "-D",
        COMPARATOR,
        "-D",
        "stream.num.map.output.key.fields=2",
        "-D",
        "mapreduce.partition.keypartitioner.options=-k1,1",
        "-D",
        "mapreduce.partition.keycomparator.options=-k1,1 -k2,2nr",
    ]);
    let mut users = Vec::new();
    for part in &result.parts {
        let rows: Vec<(&str, i64)> = part
            .lines()
            .map(|line| line.trim_end().split_once('\t').unwrap())
            .map(|(user, number)| (user, number.parse().unwrap()))
            .collect();
        assert!(
            rows.windows(2)
                .all(|two| two[0].0 < two[1].0 || (two[0].0 == two[1].0 && two[0].1 >= two[1].1))
        );
        let mut here: Vec<_> = rows.iter().map(|row| row.0).collect();
        here.dedup();
        users.extend(here);
    }
    let all = users.len();
    users.sort_unstable();
    users.dedup();
    assert_eq!((users.len(), all), (10, 10));
}

#[test]
fn deprecated_property_names_work() {
    let result = Sandbox::with("1.b\n2.a\n1.a\n").ok(&[
        "-D",
        "mapred.output.key.comparator.class=KeyFieldBasedComparator",
        "-D",
        "map.output.key.field.separator=.",
        "-D",
        "mapred.text.key.comparator.options=-k2,2 -k1,1nr",
        "-D",
        "mapred.text.key.partitioner.options=-k1,1",
        PARTITIONER[0],
        "KeyFieldBasedPartitioner",
    ]);
    assert_eq!(result.all(), "2.a\n1.a\n1.b\n");
}

#[test]
fn invalid_key_option_is_reported() {
    let error = Sandbox::with("a\n").error_of(&[
        "-D",
        COMPARATOR,
        "-D",
        "mapreduce.partition.keycomparator.options=-z",
    ]);
    assert!(error.contains("\"-z\""), "{error}");
}

#[test]
fn spilled_records_keep_their_order() {
    let text: String =
        (0..200_000_u64).map(|n| format!("{:07}\t{n}\n", (n * 7_919) % 200_000)).collect();
    let sandbox = Sandbox::with(&text);
    let result = sandbox.ok(&["-D", "mapreduce.task.io.sort.mb=1"]);
    assert_eq!(result.parts[0].lines().collect::<Vec<_>>(), sorted(&text));
    assert!(result.framework("Spilled Records") >= 400_000);
}
