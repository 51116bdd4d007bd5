//! Real child processes, each the leader of its own process group.

use std::{io, os::unix::process::CommandExt as _, path::Path, process, sync::Arc};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getpgid, kill_process_group, waitid};
use tokio::{net::unix::pipe, sync::oneshot};

use super::{descriptors, user};
use crate::{
    process::{Exit, Process, Spawn},
    procfs,
};

/// Starts a program; must be called inside a tokio runtime.
pub(crate) fn spawn(spawn: &Spawn) -> io::Result<Process> {
    let mut builder = process::Command::new(&spawn.program);
    match spawn.user {
        Some(ids) => user::run_as(&mut builder, ids, &spawn.groups)?,
        None => {
            builder.process_group(0);
        }
    }
    builder.args(&spawn.arguments).envs(&spawn.environment).current_dir(&spawn.directory);
    launch(&mut builder)
}

/// Starts `builder`, which must make the child the leader of a process group.
fn launch(builder: &mut process::Command) -> io::Result<Process> {
    let mut child = descriptors::restore_for(builder)
        .stdin(process::Stdio::piped())
        .stdout(process::Stdio::piped())
        .stderr(process::Stdio::piped())
        .spawn()?;
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the child has an invalid process id"))?;
    // The pid identifies this child only until the child is reaped.
    let alive = Arc::new(Mutex::new(true));
    let watched = alive.clone();
    let kill = move || {
        if *watched.lock() {
            let _ = kill_process_group(pid, Signal::KILL);
        }
    };
    let (sender, exited) = oneshot::channel();
    let mut process = Process::new(exited, Box::new(kill));
    process.id = Some(child.id());
    // From here on an error drops `process`, which kills the child. The thread below reaps it.
    let pipes = take_pipes(&mut child, &mut process);
    std::thread::Builder::new().name("process".to_owned()).spawn(move || {
        let _ = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        let mut alive = alive.lock();
        // Kill any processes that the child left in its group.
        let _ = kill_process_group(pid, Signal::KILL);
        *alive = false;
        let _ = sender.send(child.wait().map(exit));
    })?;
    pipes?;
    Ok(process)
}

/// Kills the process groups of processes that run below `dir` with `variable` set.
pub(crate) fn kill_orphans(dir: &Path, variable: &str) -> io::Result<()> {
    let (dir, variable) = (dir.canonicalize()?, format!("{variable}="));
    for id in procfs::process_ids()? {
        let task = procfs::Task::of(id);
        if task.link("cwd").is_some_and(|at| at.starts_with(&dir))
            && task.words("environ").iter().any(|line| line.starts_with(variable.as_bytes()))
            && let Some(pid) = Pid::from_raw(id.cast_signed())
            && let Ok(group) = getpgid(Some(pid))
        {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
    Ok(())
}

fn take_pipes(child: &mut process::Child, process: &mut Process) -> io::Result<()> {
    if let Some(input) = child.stdin.take() {
        process.input = Some(Box::new(pipe::Sender::from_owned_fd(input.into())?));
    }
    if let Some(output) = child.stdout.take() {
        process.output = Some(Box::new(pipe::Receiver::from_owned_fd(output.into())?));
    }
    if let Some(errors) = child.stderr.take() {
        process.errors = Some(Box::new(pipe::Receiver::from_owned_fd(errors.into())?));
    }
    Ok(())
}

fn exit(status: process::ExitStatus) -> Exit {
    use std::os::unix::process::ExitStatusExt as _;
    match (status.code(), status.signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::Code(-1),
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, os::unix::process::CommandExt as _, process::Stdio};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::spawn;
    use crate::process::{Exit, Spawn};

    fn sh(script: &str) -> Spawn {
        Spawn {
            arguments: vec!["-c".into(), script.into()],
            environment: BTreeMap::from([("GREETING".into(), "hello".into())]),
            ..Spawn::new("sh", "/")
        }
    }

    #[tokio::test]
    async fn pipes_and_exit_code_work() {
        let mut process = spawn(&sh("cat; echo $GREETING from $PWD; echo oh >&2; exit 3")).unwrap();
        let mut input = process.input.take().unwrap();
        input.write_all(b"one\n").await.unwrap();
        drop(input);
        let (mut output, mut errors) = (String::new(), String::new());
        process.output.take().unwrap().read_to_string(&mut output).await.unwrap();
        process.errors.take().unwrap().read_to_string(&mut errors).await.unwrap();
        assert_eq!((output.as_str(), errors.as_str()), ("one\nhello from /\n", "oh\n"));
        assert_eq!(process.wait().await.unwrap(), Exit::Code(3));
    }

    #[tokio::test]
    async fn kill_includes_child_processes() {
        let mut process = spawn(&sh("sleep 1000 & sleep 1000 & wait")).unwrap();
        process.kill();
        assert_eq!(process.wait().await.unwrap(), Exit::Signal(9));
        // The pipe closes only when every process in the group has exited.
        let mut rest = Vec::new();
        process.output.take().unwrap().read_to_end(&mut rest).await.unwrap();
    }

    #[test]
    fn kill_orphans_spares_other_processes() {
        let dir = tempfile::tempdir().unwrap();
        let sleeper = |variable: &str| {
            let mut command = std::process::Command::new("sh");
            command.args(["-c", "echo; read -r line"]).stdin(Stdio::piped()).stdout(Stdio::piped());
            command.current_dir(dir.path()).env(variable, "1").process_group(0);
            let mut child = command.spawn().unwrap();
            // `spawn` can return before the kernel shows the new program's environment.
            std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0]).unwrap();
            child
        };
        let (mut orphan, mut other) = (sleeper("LEFT_BY_TEST"), sleeper("OTHER_VARIABLE"));
        super::kill_orphans(dir.path(), "LEFT_BY_TEST").unwrap();
        assert_eq!(super::exit(orphan.wait().unwrap()), Exit::Signal(9));
        assert!(other.try_wait().unwrap().is_none());
        other.kill().unwrap();
        other.wait().unwrap();
    }

    #[tokio::test]
    async fn missing_program_fails() {
        let missing = Spawn::new("/no-such-program", "/");
        assert_eq!(spawn(&missing).err().unwrap().kind(), std::io::ErrorKind::NotFound);
    }
}
