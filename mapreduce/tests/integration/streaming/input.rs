//! Input selection, compression, splitting and record formats.

use std::io::Write as _;

use flate2::{Compression, write::GzEncoder};

use super::harness::{Sandbox, sorted};

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn inputs_accept_files_dirs_and_patterns() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("more/1.log", "b\n");
    sandbox.put("more/2.log", "c\n");
    sandbox.put("more/3.txt", "d\n");
    let inputs = ["-input", "@/more/*.log", "-input", "@/more/3.txt"];
    assert_eq!(sandbox.ok(&inputs).all(), "a\nb\nc\nd\n");
}

#[test]
fn inputs_accept_commas_and_braces() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("b1/x", "b\n");
    sandbox.put("b2/x", "c\n");
    sandbox.put("b3/x", "d\n");
    assert_eq!(sandbox.ok(&["-input", "@/b{1,2},@/b3/x"]).all(), "a\nb\nc\nd\n");
}

#[test]
fn missing_input_is_reported() {
    let sandbox = Sandbox::with("a\n");
    let error = sandbox.error_of(&["-input", "@/none"]);
    assert!(error.contains("/none does not exist"), "{error}");
    let error = sandbox.error_of(&["-input", "@/none*"]);
    assert!(error.contains("no input matches"), "{error}");
    assert!(sandbox.names("out").is_empty());
}

#[test]
fn hidden_files_are_ignored() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("in/.hidden", "h\n");
    sandbox.put("in/_SUCCESS", "s\n");
    sandbox.put("in/_temporary/x", "l\n");
    assert_eq!(sandbox.ok(&[]).all(), "a\n");
}

#[test]
fn output_can_be_the_next_input() {
    let sandbox = Sandbox::with("b\na\nb\n");
    sandbox.ok(&["-numReduceTasks", "2"]);
    let second = ["-input", "@/out", "-output", "@/second"];
    sandbox.run_only(&second).unwrap();
    let all = std::fs::read_to_string(sandbox.path("second/part-00000")).unwrap();
    assert_eq!(all, "a\nb\nb\n");
}

#[test]
fn subdirectories_need_recursive_flag() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("in/sub/b.txt", "b\n");
    let error = sandbox.error_of(&[]);
    assert!(error.contains("in/sub is a directory"), "{error}");
    let recursive = "mapreduce.input.fileinputformat.input.dir.recursive=true";
    assert_eq!(sandbox.ok(&["-D", recursive]).all(), "a\nb\n");
}

#[test]
fn multi_member_gzip_is_read() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("in/b.gz", [gzip("b\nc"), gzip("c\nd\n")].concat());
    assert_eq!(sandbox.ok(&[]).all(), "a\nb\ncc\nd\n");
}

#[test]
fn bzip2_is_split_at_blocks() {
    let sandbox = Sandbox::new();
    let text: String = (0..60_000_u64)
        .map(|n| format!("{:x}\r\n", n.wrapping_mul(0x9E37_79B9_7F4A_7C15)))
        .collect();
    // With blocks of 100 kB.
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    sandbox.put("in/b.bz2", encoder.finish().unwrap());
    for size in [9_973, 40_000, 100_000, 1_000_000] {
        let maxsize = format!("mapreduce.input.fileinputformat.split.maxsize={size}");
        let result = sandbox.ok(&["-D", &maxsize]);
        assert_eq!(result.summary.maps > 1, size < 1_000_000);
        assert_eq!(result.framework("Map input records"), 60_000);
        assert!(sorted(&result.all()) == sorted(&text), "splits of {size} bytes");
        std::fs::remove_dir_all(sandbox.path("out")).unwrap();
    }
    sandbox.put("in/c.bz2", "no such thing");
    assert!(sandbox.error_of(&[]).contains("c.bz2"));
}

#[test]
fn gzip_is_never_split() {
    let sandbox = Sandbox::new();
    let text: String = (0..2000).map(|n| format!("line {n}\n")).collect();
    sandbox.put("in/b.gz", gzip(&text));
    let result = sandbox.ok(&["-D", "mapreduce.input.fileinputformat.split.maxsize=1000"]);
    assert_eq!((result.summary.maps, sorted(&result.all())), (1, sorted(&text)));
}

#[test]
fn corrupt_gzip_error_names_the_file() {
    let sandbox = Sandbox::new();
    let whole = gzip(&"some text\n".repeat(1000));
    sandbox.put("in/cut.gz", &whole[..whole.len() / 2]);
    let error = sandbox.error_of(&[]);
    assert!(error.contains("cut.gz") && error.contains("corrupt"), "{error}");
    assert!(sandbox.names("out").is_empty());
}

#[test]
fn splitting_keeps_each_line_once() {
    let sandbox = Sandbox::new();
    let text: String = (0..999).map(|n| format!("{n:0width$}\n", width = 1 + n % 17)).collect();
    sandbox.put("in/a.txt", &text);
    let result = sandbox.ok(&["-D", "mapreduce.input.fileinputformat.split.maxsize=512"]);
    assert!(result.summary.maps > 10);
    assert_eq!(sorted(&result.all()), sorted(&text));
    assert_eq!(result.framework("Map input records"), 999);
}

#[test]
fn split_size_respects_minimum() {
    let sandbox = Sandbox::with("x\n".repeat(1000));
    let result =
        sandbox.ok(&["-D", "mapred.max.split.size=100", "-D", "mapred.min.split.size=4000"]);
    assert_eq!(result.summary.maps, 1);
}

#[test]
fn each_file_gets_its_own_map() {
    let sandbox = Sandbox::new();
    for name in ["a", "b", "c"] {
        sandbox.put(&format!("in/{name}"), "x\n");
    }
    assert_eq!(sandbox.ok(&[]).summary.maps, 3);
}

#[test]
fn empty_file_gets_a_map() {
    let sandbox = Sandbox::with("x\n");
    sandbox.put("in/empty", "");
    sandbox.put("in/empty.gz", "");
    let result = sandbox.ok(&["-mapper", "sh -c 'cat; echo end'", "-reducer", "NONE"]);
    assert_eq!(result.parts, ["x\nend\n", "end\n", "end\n"]);
}

#[test]
fn all_line_endings_are_accepted() {
    let result = Sandbox::with("a\r\nb\nc\rd").ok(&[]);
    assert_eq!(result.all(), "a\nb\nc\rd\n");
}

#[test]
fn empty_lines_are_records() {
    let result = Sandbox::with("\n\na\n").ok(&["-mapper", "cat -A"]);
    assert_eq!(result.all(), "$\n$\na$\n");
    assert_eq!(result.framework("Map input records"), 3);
}

#[test]
fn empty_input_gives_empty_output() {
    let result = Sandbox::with("").ok(&["-numReduceTasks", "2"]);
    assert_eq!(result.parts, ["", ""]);
}

#[test]
fn ten_megabyte_line_is_one_record() {
    let sandbox = Sandbox::with(format!("{}\nshort\n", "x".repeat(10 << 20)));
    let result = sandbox.ok(&["-mapper", "awk '{ print length($0) }'"]);
    assert_eq!(sorted(&result.all()), ["10485760", "5"]);
}

#[test]
fn custom_record_delimiter() {
    let result = Sandbox::with("a\nb;c;;d").ok(&[
        "-D",
        "textinputformat.record.delimiter=;",
        "-mapper",
        "cat -A",
        "-reducer",
        "NONE",
    ]);
    assert_eq!(result.all(), "a$\nb$\nc$\n$\nd$\n");
}

#[test]
fn key_value_input_uses_a_tab() {
    let result = Sandbox::with("k=v=w\nalone\n").ok(&[
        "-inputformat",
        "org.apache.hadoop.mapred.KeyValueTextInputFormat",
        "-D",
        "mapreduce.input.keyvaluelinerecordreader.key.value.separator==",
    ]);
    assert_eq!(result.all(), "alone\nk\tv=w\n");
}

#[test]
fn fixed_length_records() {
    let sandbox = Sandbox::with("bbbaaa");
    let format = ["-inputformat", "FixedLengthInputFormat"];
    assert!(sandbox.error_of(&format).contains("fixedlengthinputformat.record.length"));
    let length = |n: u32| format!("fixedlengthinputformat.record.length={n}");
    let result = sandbox.ok(&[format[0], format[1], "-D", &length(3)]);
    assert_eq!(result.all(), "aaa\nbbb\n");
    std::fs::remove_dir_all(sandbox.path("out")).unwrap();
    let error = sandbox.error_of(&[format[0], format[1], "-D", &length(4)]);
    assert!(error.contains("multiple of 4"), "{error}");
}

#[test]
fn offset_is_passed_if_requested() {
    let options = ["-D", "stream.map.input.ignoreKey=false", "-reducer", "NONE"];
    assert_eq!(Sandbox::with("ab\nc\n").ok(&options).all(), "0\tab\n3\tc\n");
}
