//! Finds assertions about elapsed real time, which fail on a busy machine.
//!
//! The check is textual. It follows a measurement into a local variable, but not out of its
//! function, and it skips the files that use virtual time.

use std::path::Path;

const MEASUREMENTS: [&str; 2] = [".elapsed()", ".now().since("];
const VIRTUAL_TIME: [&str; 4] = ["virtual_time", "FakeClock", "simulate", "simulate_from"];

pub(super) fn check(file: &Path, text: &str, findings: &mut Vec<String>) {
    let is_virtual = words(text).any(|word| VIRTUAL_TIME.contains(&word));
    if is_virtual || file.starts_with("tools/sim") {
        return;
    }
    for line in find_assertions(text) {
        findings.push(format!(
            "{}:{line}: asserts elapsed real time; assert an order, a count or virtual time",
            file.display()
        ));
    }
}

/// Returns the last line of each assertion that uses a measurement.
fn find_assertions(text: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let mut measured: Vec<&str> = Vec::new();
    let mut line = 1;
    for statement in text.split(';') {
        line += statement.matches('\n').count();
        if words(statement).any(|word| word == "fn") {
            measured.clear();
        }
        let uses_measurement = |code: &str| {
            MEASUREMENTS.iter().any(|call| code.contains(call))
                || words(code).any(|word| measured.contains(&word))
        };
        if let Some((_, arguments)) = statement.split_once("assert!(") {
            // The message may mention a duration.
            let condition = arguments.split('"').next().unwrap_or_default();
            found.extend(uses_measurement(condition).then_some(line));
        } else if let Some((target, value)) = statement.rsplit_once(" = ")
            && MEASUREMENTS.iter().any(|call| value.contains(call))
        {
            measured.extend(words(target).last());
        }
    }
    found
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::find_assertions;

    #[test]
    fn bounds_are_found_and_deadlines_are_not() {
        let text = "fn a() { let took = began.elapsed();
            assert!(took < LIMIT);
            assert!(count < 3, \"{took:?}\");
            assert!(clock.now().since(began) > LIMIT); }
            fn b() { assert!(clock.now() < deadline && took < 3); }";
        assert_eq!(find_assertions(text), [2, 4]);
    }
}
