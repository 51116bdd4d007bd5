//! Command-line parsing and the environment of programs.

use super::harness::Sandbox;

#[test]
fn input_and_output_are_required() {
    let sandbox = Sandbox::with("a\n");
    let error = |options: &[&str]| sandbox.run_only(options).err().unwrap();
    assert!(error(&["-output", "@/out"]).contains("-input is missing"));
    assert!(error(&["-input", "@/in"]).contains("-output is missing"));
}

#[test]
fn unknown_option_shows_usage() {
    let error = Sandbox::with("a\n").error_of(&["-mappper", "cat"]);
    assert!(error.contains("-mappper") && error.contains("usage:"), "{error}");
}

#[test]
fn missing_value_is_reported() {
    let error = Sandbox::with("a\n").error_of(&["-mapper"]);
    assert!(error.contains("-mapper needs a value"), "{error}");
}

#[test]
fn repeated_option_is_rejected() {
    let error = Sandbox::with("a\n").error_of(&["-mapper", "cat", "-mapper", "cat"]);
    assert!(error.contains("-mapper is given twice"), "{error}");
}

#[test]
fn default_is_identity_with_one_reduce() {
    let result = Sandbox::with("b\t1\na\n").ok(&[]);
    assert_eq!(result.parts, ["a\nb\t1\n"]);
}

#[test]
fn identity_classes_are_accepted() {
    let result = Sandbox::with("b\na\n").ok(&[
        "-mapper",
        "org.apache.hadoop.mapred.lib.IdentityMapper",
        "-reducer",
        "org.apache.hadoop.mapred.lib.IdentityReducer",
    ]);
    assert_eq!(result.parts, ["a\nb\n"]);
}

#[test]
fn reduce_count_from_option_or_property() {
    for options in [
        &["-numReduceTasks", "3"][..],
        &["-D", "mapreduce.job.reduces=3"],
        &["-D", "mapred.reduce.tasks=3"],
        &["-Dmapreduce.job.reduces=3"],
    ] {
        assert_eq!(Sandbox::with("a\nb\n").ok(options).parts.len(), 3, "{options:?}");
    }
}

#[test]
fn option_overrides_property() {
    let result = Sandbox::with("a\n").ok(&["-D", "mapred.reduce.tasks=3", "-numReduceTasks", "2"]);
    assert_eq!(result.parts.len(), 2);
}

#[test]
fn property_needs_equals_sign() {
    assert!(
        Sandbox::with("a\n").error_of(&["-D", "name"]).contains("-D name: expected NAME=VALUE")
    );
    assert!(
        Sandbox::with("a\n")
            .error_of(&["-cmdenv", "name"])
            .contains("-cmdenv name: expected NAME=VALUE")
    );
}

#[test]
fn slowstart_must_be_a_fraction() {
    let sandbox = Sandbox::with("a\n");
    let slowstart = |part: &str| format!("mapreduce.job.reduce.slowstart.completedmaps={part}");
    for part in ["5", "-1", "NaN", "much"] {
        let error = sandbox.error_of(&["-D", &slowstart(part)]);
        assert!(error.contains(&format!("{} must be between 0 and 1", slowstart(part))), "{error}");
    }
}

#[test]
fn invalid_number_is_reported() {
    let error = Sandbox::with("a\n").error_of(&["-D", "mapreduce.job.reduces=many"]);
    assert!(error.contains("mapreduce.job.reduces=many"), "{error}");
}

#[test]
fn unused_hadoop_properties_are_listed() {
    let arguments = ["-input", "/in", "-output", "/out", "-D", "mapreduce.job.queuename=q"];
    let more = ["-D", "mapred.reduce.tasks=2", "-D", "my.own=x", "-D", "io.file.buffer.size=1"];
    let arguments: Vec<_> = arguments.iter().chain(&more).map(|text| (*text).to_owned()).collect();
    let options = mapreduce::streaming_options(&arguments, &|_| false).unwrap();
    assert_eq!(options.ignored, ["io.file.buffer.size", "mapreduce.job.queuename"]);
}

#[test]
fn unknown_classes_are_reported() {
    for (option, class) in [
        ("-partitioner", "com.example.MyPartitioner"),
        ("-inputformat", "com.example.MyFormat"),
        ("-outputformat", "com.example.MyOutput"),
    ] {
        let error = Sandbox::with("a\n").error_of(&[option, class]);
        assert!(error.contains(class.rsplit('.').next().unwrap()), "{error}");
    }
    let error = Sandbox::with("a\n")
        .error_of(&["-D", "mapreduce.job.output.key.comparator.class=com.example.MyOrder"]);
    assert!(error.contains("MyOrder"), "{error}");
}

#[test]
fn quotes_group_words() {
    let result = Sandbox::with("a b\n").ok(&["-mapper", "awk '{ print $2 \"-\" $1 }'"]);
    assert_eq!(result.all(), "b-a\n");
}

#[test]
fn quoted_backslash_reaches_program() {
    let result = Sandbox::with("b a\n").ok(&["-mapper", r#"tr " " "\n""#]);
    assert_eq!(result.all(), "a\nb\n");
}

#[test]
fn property_gives_any_command_a_shell() {
    let mapper = ["-mapper", "tr $FROM A-Z", "-cmdenv", "FROM=a-z"];
    let result =
        Sandbox::with("b\na\n").ok(&[&mapper[..], &["-D", "plumeria.shell=true"]].concat());
    assert_eq!(result.all(), "A\nB\n");
}

#[test]
fn properties_become_variables() {
    let result = Sandbox::with("x\n").ok(&[
        "-D",
        "my.own-property=seven",
        "-mapper",
        "sh -c 'cat >/dev/null; echo $my_own_property'",
    ]);
    assert_eq!(result.all(), "seven\n");
}

#[test]
fn cmdenv_sets_variables() {
    let result = Sandbox::with("x\n").ok(&[
        "-cmdenv",
        "LC_ALL=C",
        "-cmdenv",
        "A=b=c",
        "-reducer",
        "sh -c 'cat >/dev/null; echo $LC_ALL $A'",
    ]);
    assert_eq!(result.all(), "C b=c\n");
}

#[test]
fn environment_describes_the_task() {
    // One key for each of two partitions.
    let sandbox = Sandbox::with("x\ny\n");
    let names = "$mapreduce_task_ismap $mapreduce_task_partition $mapreduce_job_reduces $mapreduce_job_name";
    let script = format!("sh -c 'cat >/dev/null; echo {names}'");
    let result =
        sandbox.ok(&["-mapper", &script, "-reducer", "NONE", "-D", "mapreduce.job.name=n"]);
    assert_eq!(result.all(), "true 0 0 n\n");
    std::fs::remove_dir_all(sandbox.path("out")).unwrap();
    let result =
        sandbox.ok(&["-reducer", &script, "-numReduceTasks", "2", "-D", "mapreduce.job.name=n"]);
    assert_eq!(result.parts, ["false 0 2 n\n", "false 1 2 n\n"]);
}

#[test]
fn ids_use_hadoop_format() {
    let ids = "$mapreduce_job_id $mapreduce_task_id $mapreduce_task_attempt_id";
    let script = format!("sh -c 'cat >/dev/null; echo {ids}'");
    let result = Sandbox::with("x\n").ok(&["-mapper", &script]);
    let all = result.all();
    let [job, task, attempt] = all.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{all}")
    };
    let number = job.strip_prefix("job_").unwrap();
    assert_eq!(task, format!("task_{number}_m_000000"));
    assert_eq!(attempt, format!("attempt_{number}_m_000000_0"));
}

#[test]
fn environment_describes_the_split() {
    let sandbox = Sandbox::with("0123456789\n".repeat(10));
    let names = "$mapreduce_map_input_file $mapreduce_map_input_start $mapreduce_map_input_length";
    let script = format!("sh -c 'cat >/dev/null; echo {names}'");
    let split = ["-D", "mapreduce.input.fileinputformat.split.maxsize=60"];
    let result = sandbox.ok(&["-mapper", &script, split[0], split[1]]);
    let file = sandbox.text("in/a.txt");
    assert_eq!(result.all(), format!("{file} 0 60\n{file} 60 50\n"));
}
