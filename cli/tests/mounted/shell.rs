//! Runs shell scripts in a cluster's scratch directory.

use std::{
    fs,
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use crate::harness::{Cluster, describe, eventually, program};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a shell script in the cluster's scratch directory, with the program in `$P`.
pub(crate) fn shell(cluster: &Cluster, script: &str) -> Output {
    let mut command = Command::new("bash");
    command.args(["-ec", script]).env("P", program()).env("LC_ALL", "C");
    command.current_dir(cluster.launcher.root()).output().unwrap()
}

/// As [`shell`], for a script that must succeed. Returns its standard output.
pub(crate) fn sh(cluster: &Cluster, script: &str) -> String {
    let output = shell(cluster, script);
    assert!(output.status.success(), "{script}: {}", describe(&output));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Returns a command that runs `script` in a private mount namespace. The namespace first drops its
/// copies of other tests' mounts, which would keep those mounted.
///
/// Until then it can delay another test's unmount. Tests that call this have names that start with
/// `namespace_`, so that a test runner can run them alone.
pub(crate) fn in_namespace(cluster: &Cluster, script: &str) -> &'static str {
    let drop_copies = r#"for m in $(findmnt -rno TARGET,FSTYPE | awk '/ fuse/ {print $1}'); do
        case $m in $PWD/*) ;; *) umount -lc $m 2> /dev/null || true ;; esac; done"#;
    fs::write(cluster.path("script"), format!("{drop_copies}\n{script}")).unwrap();
    "exec unshare -m bash -e script"
}

pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    eventually(TIMEOUT, || if condition() { Ok(()) } else { Err(format!("waiting for {what}")) });
}

/// A child process that is killed when the test ends.
pub(crate) struct Background(Child);

impl Background {
    /// Runs `script`, which must `exec` its last command.
    pub(crate) fn start(cluster: &Cluster, script: &str) -> Self {
        let mut command = Command::new("bash");
        command.args(["-ec", script]).env("P", program()).current_dir(cluster.launcher.root());
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    }

    /// Keeps `path` open.
    pub(crate) fn holding(cluster: &Cluster, path: &str) -> Self {
        let holder = Self::start(cluster, &format!("exec 3<{path}; touch held; exec sleep 600"));
        wait_until("the file to be open", || fs::remove_file(cluster.path("held")).is_ok());
        holder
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
