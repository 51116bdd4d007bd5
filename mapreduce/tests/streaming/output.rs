//! The rules of the output.

use std::io::Read as _;

use crate::harness::Sandbox;

#[test]
fn an_output_directory_that_is_there_is_refused_and_left_alone() {
    let place = Sandbox::with("a\n");
    place.put("out/precious", "keep");
    let error = place.refused(&[]);
    assert!(error.contains("exists already"), "{error}");
    assert_eq!(place.names("out"), ["precious"]);
}

#[test]
fn the_output_is_a_part_for_each_reduce_and_an_empty_success() {
    let place = Sandbox::with("a\n");
    place.ok(&["-numReduceTasks", "3"]);
    assert_eq!(place.names("out"), ["_SUCCESS", "part-00000", "part-00001", "part-00002"]);
    assert_eq!(std::fs::metadata(place.path("out/_SUCCESS")).unwrap().len(), 0);
}

#[test]
fn without_reducer_the_maps_write_the_output_unsorted() {
    let place = Sandbox::new();
    place.put("in/a", "b\na\n");
    place.put("in/b", "d\nc\n");
    for options in
        [&["-reducer", "NONE"][..], &["-numReduceTasks", "0"], &["-D", "mapreduce.job.reduces=0"]]
    {
        assert_eq!(place.ok(options).parts, ["b\t\na\t\n", "d\t\nc\t\n"], "{options:?}");
        std::fs::remove_dir_all(place.path("out")).unwrap();
    }
}

#[test]
fn output_is_compressed_when_asked() {
    let place = Sandbox::with("b\na\n");
    place.ok(&["-D", "mapreduce.output.fileoutputformat.compress=true"]);
    assert_eq!(place.names("out"), ["_SUCCESS", "part-00000.gz"]);
    let file = std::fs::File::open(place.path("out/part-00000.gz")).unwrap();
    let mut text = String::new();
    flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
    assert_eq!(text, "a\t\nb\t\n");
}

#[test]
fn another_codec_is_refused() {
    let codec = "mapreduce.output.fileoutputformat.compress.codec=org.apache.hadoop.io.compress.SnappyCodec";
    let on = "mapreduce.output.fileoutputformat.compress=true";
    assert!(Sandbox::with("a\n").refused(&["-D", on, "-D", codec]).contains("SnappyCodec"));
}

#[test]
fn the_last_line_of_a_program_gets_an_end() {
    let ran = Sandbox::with("a\n").ok(&["-reducer", "printf 'x\\ny'"]);
    assert_eq!(ran.all(), "x\ny\n");
}

#[test]
fn another_separator_of_the_output_may_be_given() {
    let ran = Sandbox::with("k\tv\tw\nalone\n")
        .ok(&["-D", "mapreduce.output.textoutputformat.separator=: "]);
    assert_eq!(ran.all(), "alone: \nk: v\tw\n");
}

#[test]
fn a_key_without_a_value_has_its_tab_in_the_output_unless_there_is_no_separator() {
    let place = Sandbox::with("k\n");
    assert_eq!(place.ok(&["-mapper", "cat", "-reducer", "NONE"]).parts, ["k\t\n"]);
    std::fs::remove_dir_all(place.path("out")).unwrap();
    let without = "mapreduce.output.textoutputformat.separator=";
    assert_eq!(place.ok(&["-mapper", "cat", "-D", without]).parts, ["k\n"]);
}

#[test]
fn the_reducer_s_own_separator_is_understood() {
    let ran = Sandbox::with("a\n").ok(&[
        "-reducer",
        "echo k.v",
        "-D",
        "stream.reduce.output.field.separator=.",
    ]);
    assert_eq!(ran.all(), "k\tv\n");
}

#[test]
fn nothing_temporary_is_left_in_the_output_or_in_the_scratch_space() {
    let place = Sandbox::with("a\n");
    place.ok(&["-mapper", "sh -c 'cat; echo side >left-behind'"]);
    assert!(!place.names("out").iter().any(|name| name.starts_with("_temp")));
    for worker in place.names("scratch") {
        assert!(place.names(&format!("scratch/{worker}")).is_empty(), "{worker}");
    }
}

#[test]
fn lazy_output_leaves_parts_without_records_out() {
    let place = Sandbox::with("a\n");
    let gzip = "mapreduce.output.fileoutputformat.compress=true";
    for (more, ending) in [(&[][..], ""), (&["-D", gzip], ".gz")] {
        place.ok(&[&["-lazyOutput", "-numReduceTasks", "3"], more].concat());
        // (31 + 97) % 3
        assert_eq!(place.names("out"), ["_SUCCESS".to_owned(), format!("part-00002{ending}")]);
        std::fs::remove_dir_all(place.path("out")).unwrap();
    }
}

#[test]
fn an_output_that_was_removed_while_its_job_ran_and_that_another_has_taken_is_left_to_that() {
    let (first, second) = (Sandbox::with("first\n"), Sandbox::with("second\n"));
    let (begun, go) = (first.text("begun"), first.text("go"));
    let waits = format!("touch {begun}; until [ -e {go} ]; do sleep 0.02; done; cat");
    let options = ["-D", "plumeria.shell=true", "-mapper", &waits, "-D", "mapreduce.job.reduces=1"];
    std::thread::scope(|threads| {
        let running = threads.spawn(|| first.refused(&options));
        let late = std::time::Instant::now() + std::time::Duration::from_secs(60);
        while !first.path("begun").exists() {
            assert!(std::time::Instant::now() < late, "it does not begin");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        std::fs::remove_dir_all(first.path("out")).unwrap();
        second.run_only(&["-input", "@/in", "-output", &first.text("out")]).unwrap();
        first.put("go", "");
        let error = running.join().unwrap();
        assert!(error.contains("something else is there now"), "{error}");
    });
    assert_eq!(first.names("out"), ["_SUCCESS", "part-00000"]);
    assert_eq!(std::fs::read_to_string(first.path("out/part-00000")).unwrap(), "second\t\n");
}
