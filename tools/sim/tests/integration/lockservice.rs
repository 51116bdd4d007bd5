//! Runs lock service schedules, and checks that they exercise the invariants and fault kinds.

use sim::{
    Report, Simulation,
    targets::{locks::Lockservice, raft::Options},
};

#[test]
fn lock_schedules_pass_with_full_coverage() {
    let mut total = Report::default();
    for seed in 0..40 {
        match Lockservice::run(seed, &Options::default()) {
            Ok(report) => total.add(&report),
            Err(error) => {
                panic!("{error}; replay: cargo xtask sim lockservice --seeds {seed}..{}", seed + 1)
            }
        }
    }
    for (name, n) in total.judged.iter().filter(|(name, _)| name.starts_with('L')) {
        // L8 is checked only at a transfer.
        let minimum = if name.starts_with("L8") { 40 } else { 100 };
        assert!(*n > minimum, "{name} was checked only {n} times");
    }
    assert_eq!(total.judged.keys().filter(|name| name.starts_with('L')).count(), 6);
    let minimum = [
        ("call or answer lost", 100),
        ("call repeated", 50),
        ("client cut off", 50),
        ("client frozen", 50),
        ("client killed", 30),
        ("stream cut", 5),
        ("crash", 10),
        ("partition", 100),
        ("pause", 10),
        ("lock group moved", 100),
        ("shard under another leader", 50),
    ];
    for (fault, minimum) in minimum {
        let n = total.faults.get(fault).copied().unwrap_or_default();
        assert!(n >= minimum, "{fault} was injected only {n} times");
    }
    let minimum = [
        ("schedules", 40),
        ("grants", 1_000),
        ("operations of the registry", 300),
        ("sessions recovered", 100),
        ("sessions that found themselves expired", 40),
        ("leaders elected", 100),
        ("moves of lock groups recorded", 100),
        ("sessions that came to their end at another shard", 100),
    ];
    for (what, minimum) in minimum {
        let n = total.of(what);
        assert!(n >= minimum, "{what}: {n}");
    }
}

#[test]
fn lock_schedules_resume_sessions() {
    let mut total = Report::default();
    for seed in 636..664 {
        total.add(&Lockservice::run(seed, &Options::default()).unwrap_or_else(|it| panic!("{it}")));
    }
    assert!(total.of("sessions resumed") >= 5, "{:?}", total.counts);
    assert!(total.of("locks forfeited") > 0, "{:?}", total.counts);
    assert!(total.faults.contains_key("outage"));
}

#[test]
fn lock_schedules_transfer_locks() {
    let mut total = Report::default();
    for seed in 60..76 {
        total.add(&Lockservice::run(seed, &Options::default()).unwrap_or_else(|it| panic!("{it}")));
    }
    assert!(total.judged["L8: a transfer moves every lock"] >= 10, "{:?}", total.judged);
    let deaths = [
        "transfers given up before the switch",
        "senders killed during a transfer",
        "receivers killed during a transfer",
    ];
    assert!(deaths.iter().map(|event| total.of(event)).sum::<u64>() >= 2, "{:?}", total.counts);
}

#[test]
fn lock_schedules_are_deterministic() {
    let options = Options { lines: Some(100_000), ..Options::default() };
    for seed in [1, 77] {
        let (first, second) =
            (Lockservice::trace(seed, &options), Lockservice::trace(seed, &options));
        assert_eq!(first.1, second.1);
        assert_eq!(first.0.unwrap().counts, second.0.unwrap().counts);
    }
}
