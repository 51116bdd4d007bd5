//! Compares job output with other Hadoop Streaming implementations, which `scripts/testing/job-oracles`
//! installs. Outside CI, a test is skipped if its oracle is missing.

use std::process::Command;

use super::harness::{Sandbox, sorted};

/// An oracle installed by `scripts/testing/job-oracles`, or `None` if the test must be skipped.
#[expect(clippy::print_stderr, reason = "a skipped comparison must be visible")]
fn oracle(name: &str) -> Option<Command> {
    let here = std::env::current_exe().unwrap();
    // The test binary is somewhere below the target directory.
    let mut places = here.ancestors().map(|it| it.join("oracles/jobs/bin").join(name));
    if let Some(program) = places.find(|program| program.exists()) {
        return Some(Command::new(program));
    }
    let missing = format!("{name} is missing; install it with scripts/testing/job-oracles");
    assert!(std::env::var_os("CI").is_none(), "{missing}");
    eprintln!("skipped: {missing}");
    None
}

/// Three files of words.
fn words(sandbox: &Sandbox) {
    for file in 0..3_u32 {
        let word = |n: u32| format!("word{} ", (n * (file + 7)) % 211);
        let text: Vec<String> = (0..3000).map(word).collect();
        sandbox.put(&format!("in/t{file}"), text.join("\n"));
    }
}

/// A mapper and a reducer that count words.
fn count(sandbox: &Sandbox) -> (String, String) {
    let mapper =
        sandbox.script("map.sh", "#!/bin/sh\ntr -s ' ' '\\n' | grep . | sed 's/$/\\t1/'\n");
    let reducer = sandbox.script(
        "reduce.sh",
        "#!/bin/sh\nexec awk -F'\\t' '$1 != k { if (NR > 1) print k \"\\t\" n; k = $1; n = 0 } { n += $2 } END { if (NR) print k \"\\t\" n }'\n",
    );
    (mapper, reducer)
}

/// Prints each key's line count and total value length, which do not depend on value order.
const REDUCER: &str = r#"#!/bin/sh
exec awk -F'\t' '
    NR > 1 && $1 != k { print k "\t" n "\t" (s + 0); n = 0; s = 0 }
    { k = $1; n++; for (i = 2; i <= NF; i++) s += length($i) }
    END { if (NR) print k "\t" n "\t" (s + 0) }'
"#;

/// The description, input and mapper of one test case per rule.
const RULES: [(&str, &str, &str); 5] = [
    ("a line without a tab is a key without a value", "b\na\nc\tx\na\n", "cat"),
    ("an empty line is the empty key", "a\n\n\nb\n\n", "cat"),
    ("only the first tab ends the key", "a\tx\ty\na\t\tz\nb\t\n", "cat"),
    ("a mapper may emit no lines or several per input line", "a b\n\nc\n a\n", "xargs -n1"),
    ("keys differ by whitespace, case and non-letters", "a \na\nA\n a\n\u{e4}\n-\n", "cat"),
];

/// A case only for madoop, because mrjob partitions these lines as two different keys.
const ONE_KEY: (&str, &str, &str) =
    ("a key with a value and one without are the same", "b\na\na\tx\na\n\n\tx\n", "cat");

/// Runs madoop (University of Michigan), a Hadoop Streaming clone, and returns its output.
fn madoop(mut madoop: Command, sandbox: &Sandbox, options: &[&str]) -> String {
    madoop.args(["-input", &sandbox.text("in"), "-output", &sandbox.text("theirs")]).args(options);
    let theirs = madoop.output().unwrap();
    assert!(theirs.status.success(), "{}", String::from_utf8_lossy(&theirs.stderr));
    // Like Plumeria, madoop refuses to overwrite an existing output.
    assert!(!madoop.output().unwrap().status.success());
    let parts = sandbox.names("theirs").into_iter().filter(|name| name.starts_with("part-"));
    parts.map(|name| std::fs::read_to_string(sandbox.path("theirs").join(name)).unwrap()).collect()
}

#[test]
fn madoop_output_matches() {
    let Some(program) = oracle("madoop") else { return };
    let sandbox = Sandbox::new();
    words(&sandbox);
    let (mapper, reducer) = count(&sandbox);
    let options = ["-mapper", &mapper, "-reducer", &reducer, "-numReduceTasks", "2"];
    let theirs = madoop(program, &sandbox, &options);
    let ours = sandbox.ok(&options);
    assert_eq!(sorted(&ours.all()), sorted(&theirs));
    assert_eq!(ours.all().lines().count(), 211);
    assert!(sandbox.error_of(&["-mapper", &mapper]).contains("already exists"));
}

#[test]
fn madoop_follows_the_same_rules() {
    for (rule, input, mapper) in RULES.into_iter().chain([ONE_KEY]) {
        let Some(program) = oracle("madoop") else { return };
        let sandbox = Sandbox::with(input);
        let mapper = sandbox.script("map.sh", &format!("#!/bin/sh\n{mapper}\n"));
        let reducer = sandbox.script("reduce.sh", REDUCER);
        let options = ["-mapper", &mapper, "-reducer", &reducer, "-numReduceTasks", "3"];
        let (theirs, ours) = (madoop(program, &sandbox, &options), sandbox.ok(&options));
        assert_eq!(sorted(&ours.all()), sorted(&theirs), "{rule}");
    }
}

/// Runs the commands with the local runner of mrjob (Yelp). Returns its output and standard error.
fn mrjob(
    mut python: Command,
    sandbox: &Sandbox,
    commands: &[(&str, &str)],
    options: &[&str],
) -> (String, String) {
    let command =
        |(of, text): &(&str, &str)| format!("    def {of}_cmd(self):\n        return {text:?}\n");
    let commands: String = commands.iter().map(command).collect();
    let end = "if __name__ == '__main__':\n    Ours.run()\n";
    sandbox.put(
        "ours.py",
        format!("from mrjob.job import MRJob\n\nclass Ours(MRJob):\n{commands}\n{end}"),
    );
    python.arg(sandbox.text("ours.py")).args(["-r", "local", "--no-conf"]).args(options);
    let theirs = python.arg(sandbox.text("in")).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let (stdout, stderr) = (text(theirs.stdout), text(theirs.stderr));
    assert!(theirs.status.success(), "{stderr}");
    (stdout, stderr)
}

#[test]
fn mrjob_output_matches() {
    let Some(python) = oracle("python") else { return };
    let sandbox = Sandbox::new();
    words(&sandbox);
    let (mapper, reducer) = count(&sandbox);
    let commands = [("mapper", &*mapper), ("combiner", &reducer), ("reducer", &reducer)];
    let (theirs, _) = mrjob(python, &sandbox, &commands, &[]);
    let ours = sandbox.ok(&["-mapper", &mapper, "-combiner", &reducer, "-reducer", &reducer]);
    assert_eq!(sorted(&ours.all()), sorted(&theirs));
    assert_eq!(ours.all().lines().count(), 211);
}

#[test]
fn mrjob_follows_the_same_rules() {
    for (rule, input, mapper) in RULES {
        let Some(python) = oracle("python") else { return };
        let sandbox = Sandbox::with(input);
        let reducer = sandbox.script("reduce.sh", REDUCER);
        let reduces = ["-D", "mapreduce.job.reduces=3"];
        let commands = [("mapper", mapper), ("reducer", &reducer)];
        let (theirs, _) = mrjob(python, &sandbox, &commands, &reduces);
        let ours = sandbox.ok(&["-mapper", mapper, "-reducer", &reducer, reduces[0], reduces[1]]);
        assert_eq!(sorted(&ours.all()), sorted(&theirs), "{rule}");
    }
}

#[test]
fn mrjob_environment_and_counters_match() {
    let Some(python) = oracle("python") else { return };
    let sandbox = Sandbox::with("a\nb\nc\n");
    let mapper = sandbox.script(
        "map.sh",
        "#!/bin/sh\nwhile read x; do echo reporter:counter:Words,seen,2 >&2; echo \"$x-$MINE\"; done\n",
    );
    let (theirs, stderr) =
        mrjob(python, &sandbox, &[("mapper", &mapper)], &["--cmdenv", "MINE=1 2"]);
    let ours = sandbox.ok(&["-mapper", &mapper, "-reducer", "NONE", "-cmdenv", "MINE=1 2"]);
    assert_eq!(sorted(&ours.all()), sorted(&theirs));
    assert_eq!(sorted(&theirs), ["a-1 2", "b-1 2", "c-1 2"]);
    let counted = ours.summary.counters.get("Words", "seen");
    assert!(counted == 6 && stderr.contains("seen=6"), "{counted} {stderr}");
}
