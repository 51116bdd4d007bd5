//! Strikes at one sync after the other of each kind of server, counted and printed.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use sim::targets::sync_faults::{Server, Strike, Struck};

/// Strikes at every `step`-th sync, beginning at number `from`, on the faulty disk that is mounted on `disk`.
pub(crate) fn run(
    out: &mut impl Write,
    disk: &Path,
    step: usize,
    from: u64,
) -> anyhow::Result<ExitCode> {
    let mut struck = Struck::new(disk)?;
    for (server, name) in
        [(Server::Block, "a block server"), (Server::Coordinator, "a coordinator")]
    {
        let all = struck.count(server).map_err(anyhow::Error::msg).context(name)?;
        let mut hits = 0;
        for sync in (from..=all).step_by(step) {
            for strike in Strike::ALL {
                let hit = struck.strike(server, strike, sync).map_err(anyhow::Error::msg);
                hits += u64::from(
                    hit.with_context(|| format!("{name}, {strike:?} at sync {sync} of {all}"))?,
                );
            }
        }
        writeln!(
            out,
            "{name}: {hits} strikes at syncs {from} to {all}, every {step}.: nothing lost"
        )?;
        anyhow::ensure!(hits > 0, "no strike came in time, so nothing is shown");
    }
    Ok(ExitCode::SUCCESS)
}
