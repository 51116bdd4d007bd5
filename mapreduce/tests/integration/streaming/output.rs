//! The layout and format of job output.

use std::io::Read as _;

use world::testing::block_until;

use super::harness::Sandbox;

#[test]
fn existing_output_is_rejected() {
    let sandbox = Sandbox::with("a\n");
    sandbox.put("out/precious", "keep");
    let error = sandbox.error_of(&[]);
    assert!(error.contains("already exists"), "{error}");
    assert_eq!(sandbox.names("out"), ["precious"]);
}

#[test]
fn output_has_parts_and_success_file() {
    let sandbox = Sandbox::with("a\n");
    sandbox.ok(&["-numReduceTasks", "3"]);
    assert_eq!(sandbox.names("out"), ["_SUCCESS", "part-00000", "part-00001", "part-00002"]);
    assert_eq!(std::fs::metadata(sandbox.path("out/_SUCCESS")).unwrap().len(), 0);
}

#[test]
fn map_only_output_is_unsorted() {
    let sandbox = Sandbox::new();
    sandbox.put("in/a", "b\na\n");
    sandbox.put("in/b", "d\nc\n");
    for options in
        [&["-reducer", "NONE"][..], &["-numReduceTasks", "0"], &["-D", "mapreduce.job.reduces=0"]]
    {
        assert_eq!(sandbox.ok(options).parts, ["b\na\n", "d\nc\n"], "{options:?}");
        std::fs::remove_dir_all(sandbox.path("out")).unwrap();
    }
}

#[test]
fn output_can_be_compressed() {
    let sandbox = Sandbox::with("b\na\n");
    sandbox.ok(&["-D", "mapreduce.output.fileoutputformat.compress=true"]);
    assert_eq!(sandbox.names("out"), ["_SUCCESS", "part-00000.gz"]);
    let file = std::fs::File::open(sandbox.path("out/part-00000.gz")).unwrap();
    let mut text = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
    assert_eq!(text, "a\nb\n");
}

#[test]
fn unsupported_codec_is_rejected() {
    let codec =
        "mapreduce.output.fileoutputformat.compress.codec=com.hadoop.compression.lzo.LzopCodec";
    let on = "mapreduce.output.fileoutputformat.compress=true";
    assert!(Sandbox::with("a\n").error_of(&["-D", on, "-D", codec]).contains("LzopCodec"));
}

#[test]
fn last_output_line_gets_a_newline() {
    let result = Sandbox::with("a\n").ok(&["-reducer", "printf 'x\\ny'"]);
    assert_eq!(result.all(), "x\ny\n");
}

#[test]
fn custom_output_separator() {
    let result = Sandbox::with("k\tv\tw\nalone\n")
        .ok(&["-D", "mapreduce.output.textoutputformat.separator=: "]);
    assert_eq!(result.all(), "alone\nk: v\tw\n");
}

#[test]
fn empty_separator_removes_the_tab_of_an_empty_value() {
    let sandbox = Sandbox::with("k\n");
    let without = "mapreduce.output.textoutputformat.separator=";
    assert_eq!(sandbox.ok(&["-reducer", "cat", "-D", without]).parts, ["k\n"]);
}

#[test]
fn custom_reducer_output_separator() {
    let result = Sandbox::with("a\n").ok(&[
        "-reducer",
        "echo k.v",
        "-D",
        "stream.reduce.output.field.separator=.",
    ]);
    assert_eq!(result.all(), "k\tv\n");
}

#[test]
fn no_temporary_files_remain() {
    let sandbox = Sandbox::with("a\n");
    sandbox.ok(&["-mapper", "sh -c 'cat; echo side >left-behind'"]);
    assert!(!sandbox.names("out").iter().any(|name| name.starts_with("_temp")));
    for worker in sandbox.names("scratch") {
        assert!(sandbox.names(&format!("scratch/{worker}")).is_empty(), "{worker}");
    }
}

#[test]
fn lazy_output_omits_empty_parts() {
    let sandbox = Sandbox::with("a\n");
    let gzip = "mapreduce.output.fileoutputformat.compress=true";
    for (more, ending) in [(&[][..], ""), (&["-D", gzip], ".gz")] {
        sandbox.ok(&[&["-lazyOutput", "-numReduceTasks", "3"], more].concat());
        // (31 + 97) % 3
        assert_eq!(sandbox.names("out"), ["_SUCCESS".to_owned(), format!("part-00002{ending}")]);
        std::fs::remove_dir_all(sandbox.path("out")).unwrap();
    }
}

#[test]
fn replaced_output_is_left_to_new_job() {
    let (first, second) = (Sandbox::with("first\n"), Sandbox::with("second\n"));
    let (begun, go) = (first.text("begun"), first.text("go"));
    let waits = format!("touch {begun}; until [ -e {go} ]; do sleep 0.02; done; cat");
    let options = ["-D", "plumeria.shell=true", "-mapper", &waits, "-D", "mapreduce.job.reduces=1"];
    std::thread::scope(|threads| {
        let running = threads.spawn(|| first.error_of(&options));
        block_until("the mapper starts", || first.path("begun").exists());
        std::fs::remove_dir_all(first.path("out")).unwrap();
        second.run_only(&["-input", "@/in", "-output", &first.text("out")]).unwrap();
        first.put("go", "");
        let error = running.join().unwrap();
        assert!(error.contains("now used by something else"), "{error}");
    });
    assert_eq!(first.names("out"), ["_SUCCESS", "part-00000"]);
    assert_eq!(std::fs::read_to_string(first.path("out/part-00000")).unwrap(), "second\n");
}
