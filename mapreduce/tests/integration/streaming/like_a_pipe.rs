//! A job with default settings gives what the same programs give in a shell, or fails.

use std::process::Command;

use rand_xoshiro::{
    Xoshiro256PlusPlus,
    rand_core::{Rng as _, SeedableRng as _},
};

use super::harness::Sandbox;

/// The standard output of `script`, which runs in the sandbox.
fn bash(sandbox: &Sandbox, script: &str) -> String {
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).env("LC_ALL", "C").current_dir(sandbox.dir.path());
    String::from_utf8(bash.output().unwrap().stdout).unwrap()
}

#[test]
fn random_jobs_equal_their_pipes() {
    const PARTS: [&str; 11] = ["a\ra", "a", "b", "B", "\u{e9}", " ", ",", "\t", "\n", "\n", "\n"];
    const NAMES: [&str; 5] = ["_a.py", "b", "c.csv", "d.gz", "e.txt"];
    const MAPPERS: [&str; 6] =
        ["cat", "grep b", "cat |grep -v a", "grep B|tr , '\\t'", "cut -f 2", "sh -c 'sed p | cat'"];
    const REDUCERS: [&str; 6] =
        ["", "NONE", "cat", "wc -l", "cut -f 1 | uniq -c", "cat | head -n 3"];
    for seed in 0..36 {
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut below = |bound: usize| rng.next_u32() as usize % bound;
        let sandbox = Sandbox::new();
        for name in &NAMES[below(NAMES.len())..] {
            let text: String = (0..below(40)).map(|_| PARTS[below(PARTS.len())]).collect();
            sandbox.put(&format!("in/{}", name.trim_end_matches(".gz")), format!("a\n{text}"));
        }
        bash(&sandbox, "gzip in/d");
        let mapper = MAPPERS[seed as usize % 6];
        let reducer = REDUCERS[seed as usize / 6];
        let sort = "sort -s -t $'\\t' -k 1,1";
        let rest = match reducer {
            "NONE" => "cat".to_owned(),
            "" => sort.to_owned(),
            _ => format!("{sort} | sed '/\\t/!s/$/\\t/' | {reducer}"),
        };
        let pipe = format!("for file in in/*; do zcat -f $file | awk 1 | {mapper}; done | {rest}");
        let split = format!("dfs.blocksize={}", 5 + below(20));
        let mut options = vec!["-D", &split, "-mapper", mapper];
        options.extend(["-reducer", reducer].into_iter().filter(|_| !reducer.is_empty()));
        let found = sandbox.ok(&options).parts.concat();
        assert_eq!(found, bash(&sandbox, &pipe), "seed {seed}: {options:?}");
    }
}

fn run(command: &str) -> (Sandbox, Result<String, String>) {
    let sandbox = Sandbox::with("one\ntwo\n");
    let options = ["-D", "mapreduce.map.maxattempts=1", "-reducer", "NONE", "-mapper", command];
    let output = sandbox.run(&options).map(|result| result.parts.concat());
    (sandbox, output)
}

#[test]
fn checks_change_no_result() {
    for command in [
        "yes | head -n 1; { yes; } | head -n 1; echo $(yes | head -n 1)",
        "/usr/bin/python3 -c 'while True: print(1)' | head -n 1",
        "grep none | wc -l; echo a | grep none; LC_ALL=C grep -c a /dev/null; x=$(grep a); echo end",
        "if yes | grep -q y; then echo yes; fi; echo a | grep b || echo no; ! grep c && echo none",
        "has() { grep -q $1; }; has three || echo no; while echo | grep a; do echo wrong; done",
        "set +e; grep none; false; echo $?; { false || true; } | cat",
        "grep none | wc -l && echo 'a|b' \"c|${HOME:+d|e}\\\"|\" f\\|g $'h\\'|' | cat # i | j",
        "while read x; do case $x in (one|'t|o') echo 1 | cat;; *) echo 2;; esac; done | cat",
        "for ((i = 0; i < 2; i++)); do echo $((i | 4)) `echo $i | cat` | cat; done",
        "function f { cat | cat; }; a=(x 'y|z'); [[ x =~ ^(x|y)$ && a < b ]] && f | paste - <(echo ${a[1]} | cat)",
        "cat <<A - <<-'B' | cat\n$(echo a | cat) ' |\nA\n\t$(b | c) \"\n\tB\necho end |\n cat 2>&1 >| f; cat f",
        "ls none 2>/dev/null || echo absent; (echo a | cat) |& cat & wait",
        "if (true) then { { cat | cat; } } fi | cat",
        "{ sleep 0.2; echo late; } | cat &",
        "(sleep 0.2; echo late) 2>/dev/null & sed '$!d'; grep none; echo '$?'",
        "timeout 5 grep none | wc -l; <none.txt true 2>/dev/null || command grep none; echo end",
        "(sleep 0.2; echo late; echo >/dev/null) & pid=$!",
        "LC_ALL=C sort -r",
        "sleep 100 & kill $!; echo \u{e9} | \\\n tr a b",
        "sh -ec 'echo \"a\\tb\" $0 $1 | cat' zero first",
    ] {
        let (sandbox, output) = run(command);
        let expected = bash(&sandbox, &format!("exec <in/a.txt; {command}"));
        assert!(!expected.is_empty(), "{command}");
        assert_eq!(output, Ok(expected), "{command}");
    }
}

#[test]
fn no_stage_fails_unnoticed() {
    for form in [
        "FAIL | cat",
        "cat |FAIL",
        "kill -PIPE $BASHPID | cat # FAIL",
        "FAIL | yes | head -n 1; echo later",
        "FAIL | cat && echo later; echo last",
        "if FAIL | cat; then echo later; fi",
        "FAIL; echo later",
        "{ FAIL; echo later; } | cat",
        "f() { FAIL; echo later; }; f | cat",
        "for i in 1; do FAIL | cat; done | cat",
        "case a in a) FAIL | cat;; esac 2>/dev/null | cat",
        "trap 'echo bye' EXIT USR1; FAIL | cat",
        "echo \"$(FAIL | cat)\" `echo`",
        "echo $(FAIL)",
        "cat <(FAIL)",
        "FAIL & wait",
        "FAIL | cat &",
        "exec FAIL | cat",
        "bash -xc 'FAIL | cat'",
        "/bin/sh -o nounset -c 'FAIL | cat'",
    ] {
        for failure in ["grep a <none", "grep a none", "/usr/bin/python3 none.py"] {
            let command = form.replace("FAIL", failure);
            let error = run(&command).1.expect_err(&command);
            assert!(error.contains("map 0 failed"), "{command}: {error}");
        }
    }
}

#[test]
fn command_that_cannot_be_checked_is_refused() {
    let deep = "(".repeat(100_000);
    for (command, cause) in [
        ("cat | sh -c 'false | cat'", "pipefail"),
        ("xargs /bin/bash -ec \"a|b\"", "pipefail"),
        ("eval 'a | b'; c", "pipefail"),
        ("tee >(cat)", "no shell waits"),
        ("cat | awk '{", "not closed"),
        ("if a; then b | c", "not closed"),
        ("cat )", "not open"),
        (&deep, "too deeply"),
    ] {
        let error = run(command).1.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    run("xargs bash -o pipefail -c 'echo | cat'").1.unwrap();
    run("xargs sh -c 'true || awk \"/a|b/\"'").1.unwrap();
}

#[test]
fn final_lines_are_those_of_the_last_program() {
    let print = r#"sh -c 'cat >/dev/null; printf "a\r\nb\t\nc\nd\te\r\n"'"#;
    for options in [
        &["-mapper", print, "-reducer", "NONE"][..],
        &["-mapper", print],
        &["-combiner", print],
        &["-reducer", print],
    ] {
        assert_eq!(
            Sandbox::with("x\n").ok(options).parts,
            ["a\r\nb\t\nc\nd\te\r\n"],
            "{options:?}"
        );
    }
}

#[test]
fn local_job_reads_one_state_of_its_input() {
    for (change, is_harmless) in [
        ("echo new >>@/in/a.txt", true),
        ("echo new | dd of=@/in/a.txt bs=1 seek=8000 conv=notrunc", false),
    ] {
        let sandbox = Sandbox::with("old\n".repeat(10_000));
        match sandbox.run(&["-reducer", "NONE", "-mapper", &format!("wc -l; {change}")]) {
            Ok(result) => assert!(is_harmless && result.parts == ["10000\n"], "{change}"),
            Err(error) => assert!(!is_harmless && error.contains("rewritten"), "{error}"),
        }
    }
}
