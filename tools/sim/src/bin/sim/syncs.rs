//! `plumeria-sim syncs`: injects faults at the syncs of each kind of server.

use std::{io::Write, path::Path, process::ExitCode};

use anyhow::Context;
use sim::targets::sync_faults::{Server, SyncFault, SyncFaultRunner};

/// Injects every fault kind at every `step`-th sync, starting with sync number `from`. `disk` is
/// the mount point of `plumeria-faulty`.
pub(crate) fn run(
    out: &mut impl Write,
    disk: &Path,
    step: usize,
    from: u64,
) -> anyhow::Result<ExitCode> {
    let mut runner = SyncFaultRunner::new(disk)?;
    for (server, name) in
        [(Server::Block, "a block server"), (Server::Coordinator, "a coordinator")]
    {
        let all = runner.count(server).map_err(anyhow::Error::msg).context(name)?;
        let mut hits = 0;
        for sync in (from..=all).step_by(step) {
            for fault in SyncFault::ALL {
                let hit = runner.inject(server, fault, sync).map_err(anyhow::Error::msg);
                hits += u64::from(
                    hit.with_context(|| format!("{name}, {fault:?} at sync {sync} of {all}"))?,
                );
            }
        }
        writeln!(
            out,
            "{name}: {hits} faults injected at syncs {from} to {all} in steps of {step}: no \
             data lost"
        )?;
        anyhow::ensure!(hits > 0, "no run reached its fault, so nothing was tested");
    }
    Ok(ExitCode::SUCCESS)
}
