//! The signals that ask a daemon to shut down or a command to stop.

use client::failure::{Kind, OrFail as _, Outcome};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Listens for SIGTERM, SIGINT and SIGHUP. A signal that arrives after [`Shutdown::listen`] is
/// kept until [`Shutdown::requested`] is awaited.
pub struct Shutdown {
    signals: Vec<Signal>,
    was_requested: bool,
}

impl Shutdown {
    /// Starts listening.
    pub fn listen() -> Outcome<Self> {
        let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
        let kinds = [SignalKind::terminate(), SignalKind::interrupt()].into_iter().chain(hangup);
        let signals = kinds.map(signal).collect::<Result<_, _>>();
        let signals = signals.or_fail(Kind::Failed, || "cannot wait for signals".into())?;
        Ok(Self { signals, was_requested: false })
    }

    /// Waits for a signal.
    pub async fn requested(&mut self) {
        let signals = self.signals.iter_mut().map(|signal| Box::pin(signal.recv()));
        futures_util::future::select_all(signals).await;
        self.was_requested = true;
    }

    /// Waits for a signal, unless [`Shutdown::requested`] has already returned one.
    pub async fn ever_requested(&mut self) {
        if !self.was_requested {
            self.requested().await;
        }
    }
}

/// Waits for SIGINT or SIGTERM.
pub async fn interrupted() -> Outcome {
    let context = || "cannot wait for signals".to_owned();
    let mut terminate = signal(SignalKind::terminate()).or_fail(Kind::Failed, context)?;
    let mut interrupt = signal(SignalKind::interrupt()).or_fail(Kind::Failed, context)?;
    tokio::select! {
        biased;
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

/// Whether the process was started with SIGHUP ignored, as `nohup` does.
fn is_hangup_ignored() -> bool {
    // SIGHUP is signal 1, the lowest bit of the mask.
    world::procfs::Task::own().status().is_some_and(|status| status.mask("SigIgn") & 1 != 0)
}
