//! Runs shell scripts in a cluster's scratch directory.

use std::{
    fs,
    process::{Child, Command, Output, Stdio},
};

use crate::{
    harness::{Cluster, describe, eventually, program},
    timers,
};

/// `fails_with TEXT COMMAND...` requires that a command fails, and prints TEXT. `await COMMAND...`
/// repeats one until it succeeds.
const PRELUDE: &str = r#"set -eo pipefail
fails_with() { local said; ! said=$("${@:2}" 2>&1) && grep -- "$1" <<<"$said" || ! echo "$said" >&2; }
is_empty() { local names; names=$(ls -A "$1") && [ -z "$names" ]; }
await() { local end=$((SECONDS + DEADLINE)); until "$@"; do ((SECONDS < end)) || return; sleep 0.05; done; }
"#;
const NAME_FAILURE: &str = "trap 'echo \"FAILED: $BASH_COMMAND\" >&2' ERR\n";

fn bash(cluster: &Cluster, script: &str) -> Command {
    let mut command = timers::command("bash");
    command.arg("-c").arg(format!("{PRELUDE}{script}")).env("P", program()).env("LC_ALL", "C");
    command.current_dir(cluster.launcher.root()).env("XDG_STATE_HOME", cluster.path("state"));
    command
}

/// Runs a shell script in the cluster's scratch directory, with the program in `$P`.
pub(crate) fn shell(cluster: &Cluster, script: &str) -> Output {
    bash(cluster, script).output().unwrap()
}

/// As [`shell`], for a script that must succeed. Returns its standard output.
pub(crate) fn sh(cluster: &Cluster, script: &str) -> String {
    let output = shell(cluster, &format!("{NAME_FAILURE}{script}"));
    assert!(output.status.success(), "{script}: {}", describe(&output));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Returns a command that runs `script` in a private mount namespace. The namespace first drops its
/// copies of other tests' mounts, which would keep those mounted.
///
/// Until then it can delay another test's unmount, unless `scripts/testing/isolate` has given each
/// test its own mounts.
pub(crate) fn in_namespace(cluster: &Cluster, script: &str) -> &'static str {
    let drop_copies = r#"for m in $(findmnt -rno TARGET,FSTYPE | awk '/ fuse/ {print $1}'); do
        case $m in $PWD/*) ;; *) umount -lc $m 2> /dev/null || true ;; esac; done"#;
    fs::write(cluster.path("script"), format!("{PRELUDE}{NAME_FAILURE}{drop_copies}\n{script}"))
        .unwrap();
    "exec unshare -m bash script"
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(|| if condition() { Ok(()) } else { Err(format!("waiting for {what}")) });
}

/// A child process that is killed when the test ends.
pub(crate) struct Background(Child);

impl Background {
    /// Runs `script`, which must `exec` its last command.
    pub(crate) fn start(cluster: &Cluster, script: &str) -> Self {
        Self(bash(cluster, script).stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    }

    /// Keeps `path` open.
    pub(crate) fn holding(cluster: &Cluster, path: &str) -> Self {
        let holder = Self::start(cluster, &format!("exec 3<{path}; touch held; exec sleep 600"));
        wait_until("the file to be open", || fs::remove_file(cluster.path("held")).is_ok());
        holder
    }

    /// Mounts `mnt2` with a daemon that can see no other process. That of an unprivileged container
    /// cannot open file handles either.
    pub(crate) fn mount_in_container(cluster: &Cluster, is_privileged: bool) -> Self {
        let limit = if is_privileged { "" } else { "setpriv --bounding-set -dac_read_search" };
        let mount = "$P mount data mnt2 -o nofuseblk 2> daemon.log";
        let daemon =
            Self::start(cluster, &format!("exec unshare -pf --kill-child {limit} {mount}"));
        sh(cluster, "await grep -q 'cannot inspect' daemon.log");
        daemon
    }

    /// Unmounts `mnt2`, and lets its daemon end the session.
    pub(crate) fn unmount(mut self, cluster: &Cluster) {
        // The daemon may still have a file open itself.
        sh(cluster, "await $P umount mnt2");
        assert!(self.succeeds());
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn succeeds(&mut self) -> bool {
        wait_until("the process to end", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().success()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.try_wait();
    }
}

#[test]
fn no_failure_in_a_script_is_hidden() {
    let cluster = Cluster::new();
    for (script, succeeds) in [
        ("false | cat", false),
        ("fails_with text echo text", false),
        ("fails_with text false", false),
        ("fails_with absent cat absent", true),
        ("DEADLINE=0 await false", false),
        ("is_empty absent", false),
        ("await true", true),
    ] {
        let script = format!("{script}; true");
        for script in [&script, in_namespace(&cluster, &script)] {
            assert_eq!(shell(&cluster, script).status.success(), succeeds, "{script}");
        }
    }
}
