//! `plumeria hadoop`: a stand-in for the `hadoop` command, with the parts that mrjob uses.

mod file_shell;
mod jar;
mod root;

use std::{
    ffi::OsString, fs::Permissions, os::unix::fs::PermissionsExt as _, path::Path, time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use world::World;
use world::shell::quoted;

use self::root::Root;
use crate::{args::Hadoop, output::Output};

/// The first lines of the script, by which an earlier one is recognized.
const SCRIPT_HEAD: &str = "#!/bin/sh\n# Written by `plumeria hadoop setup`.\n";
/// Programs choose their options by the first number in the first line.
const VERSION: &str = "Hadoop 3.3.0\nThis is Plumeria's stand-in for Hadoop Streaming.";

pub(crate) async fn run(
    world: &World,
    command: &Hadoop,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        Hadoop::Setup { root, home } => setup(&Root::open(root)?, home, output),
        Hadoop::Run { root, arguments } => stand_in(world, root, arguments, timeout, output).await,
    }
}

fn setup(root: &Root, home: &Path, output: Output) -> Outcome {
    let cannot = || format!("cannot write {}", home.display());
    let home = std::path::absolute(home).or_fail(Kind::Usage, cannot)?;
    let (script, jar) = (home.join("bin/hadoop"), home.join("hadoop-streaming.jar"));
    let is_ours = std::fs::read(&script).is_ok_and(|it| it.starts_with(SCRIPT_HEAD.as_bytes()));
    if !is_ours && script.symlink_metadata().is_ok() {
        let shown = script.display();
        return Err(Failure::usage(format!("{shown} is another program: choose a new directory")));
    }
    let program =
        std::env::current_exe().or_fail(Kind::Failed, || "cannot find this program".into())?;
    let mut text = format!("{SCRIPT_HEAD}exec ").into_bytes();
    text.extend([sh_word(&program), b" hadoop run -- ".to_vec(), sh_word(root.path())].concat());
    text.extend(b" \"$@\"\n");
    let write = || {
        std::fs::create_dir_all(home.join("bin"))?;
        // mrjob looks for a jar of this name. Nothing reads it.
        std::fs::File::options().create(true).append(true).open(jar)?;
        std::fs::write(&script, text)?;
        std::fs::set_permissions(&script, Permissions::from_mode(0o755))
    };
    write().or_fail(Kind::Failed, cannot)?;
    create_users_directory(root.path());
    output.line(&format!("hdfs:/// is {}. To use it, run:", root.path().display()));
    output.line(&format!("export HADOOP_HOME={}", quoted(&home)));
    output.json(
        &serde_json::json!({"root": root.path().to_string_lossy(), "home": home.to_string_lossy()}),
    );
    Ok(())
}

/// Gives `/user` the mode of the root. Otherwise the first job would create it for its user alone.
fn create_users_directory(root: &Path) {
    let (users, above) = (root.join("user"), root.metadata().map(|it| it.permissions()));
    match std::fs::create_dir(&users).and_then(|()| std::fs::set_permissions(&users, above?)) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            tracing::warn!("cannot create {}: {error}", users.display());
        }
        _ => {}
    }
}

/// Quotes any bytes for a POSIX shell.
fn sh_word(path: &Path) -> Vec<u8> {
    let parts: Vec<&[u8]> =
        path.as_os_str().as_encoded_bytes().split(|byte| *byte == b'\'').collect();
    [b"'", &parts.join(&b"'\\''"[..])[..], b"'"].concat()
}

async fn stand_in(
    world: &World,
    root: &Path,
    arguments: &[OsString],
    timeout: Duration,
    output: Output,
) -> Outcome {
    let words = super::streaming::to_words(arguments);
    match &words[..] {
        [command] if command == "version" => {
            output.line(VERSION);
            Ok(())
        }
        [command, rest @ ..] if command == "fs" => {
            file_shell::run(world, &Root::open(root)?, rest, output)
        }
        [command, jar, rest @ ..] if command == "jar" && jar.contains("streaming") => {
            jar::run(world, &Root::open(root)?, rest, timeout).await
        }
        _ => Err(Failure::usage(
            "this stand-in has only `version`, `fs`, and `jar hadoop-streaming.jar`; it runs no Java",
        )),
    }
}
