//! Tells the user and systemd which servers of a node run.

use nodes::NodeSettings;
use runtime::{parent, supervisor::Service};
use wire::auth::Grant;
use world::Time;

/// The process of one server.
pub(super) type Child = Service<Grant>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Starting,
    /// A server waits for a disk or for other machines. That must not make systemd give up on the node.
    Waiting,
    /// All servers have run.
    Running,
}

pub(super) struct Startup {
    phase: Phase,
    ready_by: Time,
    status: String,
}

impl Startup {
    pub(super) const fn new(ready_by: Time) -> Self {
        Self { phase: Phase::Starting, ready_by, status: String::new() }
    }

    /// Announces what has changed. Calls `on_running` when all servers first run.
    pub(super) fn announce(
        &mut self,
        settings: &NodeSettings,
        children: &[Child],
        now: Time,
        on_running: &impl Fn(&NodeSettings, &str, &[Grant]),
    ) {
        let is_running = |child: &&Child| child.is_ready() && !settings.pending.contains(&child.id);
        let (running, waiting): (Vec<&Child>, Vec<&Child>) = children.iter().partition(is_running);
        let lacks_disk = waiting.iter().any(|child| child.waits_for_disk());
        let unfinished =
            if lacks_disk || now >= self.ready_by { Phase::Waiting } else { Phase::Starting };
        let (phase, status) = match waiting[..] {
            [] if running.is_empty() => (Phase::Running, "running no server".to_owned()),
            [] => (Phase::Running, format!("running {}", names(&running))),
            _ => (unfinished, format!("waiting for {}", names(&waiting))),
        };
        if phase == Phase::Running && self.phase < phase {
            let grants: Vec<Grant> = running.iter().map(|child| child.id.clone()).collect();
            on_running(settings, &status, &grants);
        }
        if status != self.status {
            parent::notify_status(&status);
        }
        if self.phase == Phase::Starting && self.phase < phase {
            parent::notify("READY=1");
            if phase == Phase::Waiting && !lacks_disk {
                tracing::warn!(
                    "node {} is still {status}; are the other machines up?",
                    settings.node
                );
            }
        }
        (self.phase, self.status) = (self.phase.max(phase), status);
    }
}

fn names(children: &[&Child]) -> String {
    let name = |child: &&Child| match child.waits_for_disk() {
        true => format!("the disk of {}", child.spec.name),
        false => child.spec.name.clone(),
    };
    children.iter().map(name).collect::<Vec<_>>().join(", ")
}
