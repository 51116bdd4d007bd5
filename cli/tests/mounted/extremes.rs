//! Extreme system call arguments cannot stop a mount. `calls/extremes.py` makes the calls.

use std::{
    cell::RefCell,
    io::{BufRead as _, BufReader, Write as _},
    process::Stdio,
};

use proptest::{
    collection::vec,
    prelude::{Just, Strategy, any, prop_oneof},
    sample::select,
    test_runner::{Config, RngSeed, TestCaseError, TestRunner},
};

use crate::{
    harness::operations,
    linux_calls::{mounted_twice, script},
};

/// Mostly values next to a limit of the kernel, of an integer type, or of the file format.
fn integer() -> impl Strategy<Value = i64> {
    let bits = select(&[0, 8, 12, 16, 20, 24, 26, 31, 32, 40, 44, 48, 62, 63][..]);
    let near_a_power = (bits, -2_i64..=2, select(&[1_i64, 1, 1, -1][..]))
        .prop_map(|(bits, step, sign)| (1_i64 << bits).wrapping_add(step).wrapping_mul(sign));
    prop_oneof![6 => near_a_power, 1 => Just(i64::MIN), 2 => 0_i64..64, 1 => any::<i64>()]
}

/// One path component, so that no call can leave its directory.
fn name() -> impl Strategy<Value = Vec<u8>> {
    let byte = || (1_u8..=255).prop_map(|byte| if byte == b'/' { b'.' } else { byte });
    let lengths = select(&[249, 250, 255, 256, 1024, 1025, 4095][..]);
    let long = (byte(), lengths).prop_map(|(byte, length)| vec![byte; length]);
    prop_oneof![vec(byte(), 0..4), long, Just(b"file".to_vec()), Just(b"..".to_vec())]
}

#[test]
fn extreme_arguments_do_no_damage() {
    let cluster = mounted_twice();
    let mut executor = script("extremes")
        .args([cluster.path("mnt"), cluster.path("mnt2")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let input = executor.stdin.take().unwrap();
    let output = RefCell::new(BufReader::new(executor.stdout.take().unwrap()).lines());
    let read_line = || output.borrow_mut().next().expect("the executor runs").unwrap();
    let kinds: usize = read_line().parse().unwrap();

    let call = (0..kinds, [integer(), integer(), integer(), integer()], name());
    let cases = operations(30);
    let mut runner = TestRunner::new(Config {
        cases: cases as u32,
        // Another count explores other cases, and the same count repeats a failure.
        rng_seed: RngSeed::Fixed(cases),
        // Shrinking needs a working mount.
        max_shrink_iters: 0,
        failure_persistence: None,
        ..Config::default()
    });
    let result = runner.run(&vec(call, 40), |calls| {
        writeln!(&input, "{}", serde_json::to_string(&calls).unwrap()).unwrap();
        let verdict = read_line();
        if verdict == "ok" { Ok(()) } else { Err(TestCaseError::fail(verdict)) }
    });
    drop(input);
    assert!(executor.wait().unwrap().success());
    result.unwrap();
    cluster.run(&["fsck", &cluster.text("data")]);
}
