//! Others that run the same programs: what they make, we make. `scripts/job-oracles` installs them beside the build; where
//! they are not, the tests are skipped, but never in CI.

use std::{path::PathBuf, process::Command};

use crate::harness::{Sandbox, sorted};

/// A program of `scripts/job-oracles`; none: to be skipped.
#[expect(clippy::print_stderr, reason = "what was not compared must be seen")]
fn oracle(name: &str) -> Option<Command> {
    let here = std::env::current_exe().unwrap();
    // The tests lie in `release/deps` of the target directory.
    let target = here.ancestors().nth(3).map(PathBuf::from).unwrap_or_default();
    let program = target.join("oracles/jobs/bin").join(name);
    if program.exists() {
        return Some(Command::new(program));
    }
    let missing = format!("{} is not there: scripts/job-oracles installs it", program.display());
    assert!(std::env::var_os("CI").is_none(), "{missing}");
    eprintln!("skipped: {missing}");
    None
}

/// Three files of words.
fn words(place: &Sandbox) {
    for file in 0..3_u32 {
        let word = |n: u32| format!("word{} ", (n * (file + 7)) % 211);
        let text: Vec<String> = (0..3000).map(word).collect();
        place.put(&format!("in/t{file}"), text.join("\n"));
    }
}

/// A mapper and a reducer that count words.
fn count(place: &Sandbox) -> (String, String) {
    let mapper = place.script("map.sh", "#!/bin/sh\ntr -s ' ' '\\n' | grep . | sed 's/$/\\t1/'\n");
    let reducer = place.script(
        "reduce.sh",
        "#!/bin/sh\nexec awk -F'\\t' '$1 != k { if (NR > 1) print k \"\\t\" n; k = $1; n = 0 } { n += $2 } END { if (NR) print k \"\\t\" n }'\n",
    );
    (mapper, reducer)
}

/// For each key how many lines it has, and how many bytes in their values, whatever their order.
const REDUCER: &str = r#"#!/bin/sh
exec awk -F'\t' '
    NR > 1 && $1 != k { print k "\t" n "\t" (s + 0); n = 0; s = 0 }
    { k = $1; n++; for (i = 2; i <= NF; i++) s += length($i) }
    END { if (NR) print k "\t" n "\t" (s + 0) }'
"#;

/// Input and mapper of jobs that show one rule each.
const RULES: [(&str, &str, &str); 5] = [
    ("a line without a tab is a key without a value", "b\na\nc\tx\na\n", "cat"),
    ("an empty line is the empty key", "a\n\n\nb\n\n", "cat"),
    ("only the first tab ends the key", "a\tx\ty\na\t\tz\nb\t\n", "cat"),
    ("a mapper may write nothing of a line, or more lines", "a b\n\nc\n a\n", "xargs -n1"),
    ("keys differ in blanks, case and what is no letter", "a \na\nA\n a\n\u{e4}\n-\n", "cat"),
];

/// What mrjob takes for two keys where it shares them among its reduces.
const ONE_KEY: (&str, &str, &str) =
    ("a key with a value and one without are the same", "b\na\na\tx\na\n\n\tx\n", "cat");

/// What madoop (University of Michigan), a clone of Hadoop Streaming, makes of `in`.
fn madoop(mut madoop: Command, place: &Sandbox, options: &[&str]) -> String {
    madoop.args(["-input", &place.text("in"), "-output", &place.text("theirs")]).args(options);
    let theirs = madoop.output().unwrap();
    assert!(theirs.status.success(), "{}", String::from_utf8_lossy(&theirs.stderr));
    // Both refuse to write over what is there.
    assert!(!madoop.output().unwrap().status.success());
    let parts = place.names("theirs").into_iter().filter(|name| name.starts_with("part-"));
    parts.map(|name| std::fs::read_to_string(place.path("theirs").join(name)).unwrap()).collect()
}

#[test]
fn madoop_makes_the_same_output() {
    let Some(program) = oracle("madoop") else { return };
    let place = Sandbox::new();
    words(&place);
    let (mapper, reducer) = count(&place);
    let options = ["-mapper", &mapper, "-reducer", &reducer, "-numReduceTasks", "2"];
    let theirs = madoop(program, &place, &options);
    let ours = place.ok(&options);
    assert_eq!(sorted(&ours.all()), sorted(&theirs));
    assert_eq!(ours.all().lines().count(), 211);
    assert!(place.refused(&["-mapper", &mapper]).contains("exists already"));
}

#[test]
fn madoop_follows_the_same_rules() {
    for (rule, input, mapper) in RULES.into_iter().chain([ONE_KEY]) {
        let Some(program) = oracle("madoop") else { return };
        let place = Sandbox::with(input);
        let mapper = place.script("map.sh", &format!("#!/bin/sh\n{mapper}\n"));
        let reducer = place.script("reduce.sh", REDUCER);
        let options = ["-mapper", &mapper, "-reducer", &reducer, "-numReduceTasks", "3"];
        let (theirs, ours) = (madoop(program, &place, &options), place.ok(&options));
        assert_eq!(sorted(&ours.all()), sorted(&theirs), "{rule}");
    }
}

/// What mrjob (Yelp), Hadoop Streaming in Python, makes of `in` with its local runner and these commands; and what it says.
fn mrjob(
    mut python: Command,
    place: &Sandbox,
    commands: &[(&str, &str)],
    options: &[&str],
) -> (String, String) {
    let command =
        |(of, text): &(&str, &str)| format!("    def {of}_cmd(self):\n        return {text:?}\n");
    let commands: String = commands.iter().map(command).collect();
    let end = "if __name__ == '__main__':\n    Ours.run()\n";
    place.put(
        "ours.py",
        format!("from mrjob.job import MRJob\n\nclass Ours(MRJob):\n{commands}\n{end}"),
    );
    python.arg(place.text("ours.py")).args(["-r", "local", "--no-conf"]).args(options);
    let theirs = python.arg(place.text("in")).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let (made, said) = (text(theirs.stdout), text(theirs.stderr));
    assert!(theirs.status.success(), "{said}");
    (made, said)
}

#[test]
fn mrjob_makes_the_same_output() {
    let Some(python) = oracle("python") else { return };
    let place = Sandbox::new();
    words(&place);
    let (mapper, reducer) = count(&place);
    let commands = [("mapper", &*mapper), ("combiner", &reducer), ("reducer", &reducer)];
    let (theirs, _) = mrjob(python, &place, &commands, &[]);
    let ours = place.ok(&["-mapper", &mapper, "-combiner", &reducer, "-reducer", &reducer]);
    assert_eq!(sorted(&ours.all()), sorted(&theirs));
    assert_eq!(ours.all().lines().count(), 211);
}

#[test]
fn mrjob_follows_the_same_rules() {
    for (rule, input, mapper) in RULES {
        let Some(python) = oracle("python") else { return };
        let place = Sandbox::with(input);
        let reducer = place.script("reduce.sh", REDUCER);
        let reduces = ["-D", "mapreduce.job.reduces=3"];
        let commands = [("mapper", mapper), ("reducer", &reducer)];
        let (theirs, _) = mrjob(python, &place, &commands, &reduces);
        let ours = place.ok(&["-mapper", mapper, "-reducer", &reducer, reduces[0], reduces[1]]);
        assert_eq!(sorted(&ours.all()), sorted(&theirs), "{rule}");
    }
}

#[test]
fn mrjob_gives_programs_the_same_environment_and_counts_the_same() {
    let Some(python) = oracle("python") else { return };
    let place = Sandbox::with("a\nb\nc\n");
    let mapper = place.script(
        "map.sh",
        "#!/bin/sh\nwhile read x; do echo reporter:counter:Words,seen,2 >&2; echo \"$x-$MINE\"; done\n",
    );
    let (theirs, said) = mrjob(python, &place, &[("mapper", &mapper)], &["--cmdenv", "MINE=1 2"]);
    let ours = place.ok(&["-mapper", &mapper, "-reducer", "NONE", "-cmdenv", "MINE=1 2"]);
    assert_eq!(sorted(&ours.all()), sorted(&theirs));
    assert_eq!(sorted(&theirs), ["a-1 2", "b-1 2", "c-1 2"]);
    let counted = ours.summary.counters.get("Words", "seen");
    assert!(counted == 6 && said.contains("seen=6"), "{counted} {said}");
}
