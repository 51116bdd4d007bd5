//! Support for `mount(8)`. When invoked as `mount.plumeria` or under another name of a helper, the
//! program accepts the arguments of a mount helper, so that an `/etc/fstab` entry of type `plumeria` or
//! `fuse.plumeria` works:
//!
//! `/etc/plumeria/client.toml  /data  plumeria  defaults,_netdev  0 0`
//!
//! Without such a helper, `mount.fuse` runs `plumeria SOURCE TARGET -o OPTIONS`, which works too.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use runtime::launch::has_helper_name;

/// Translates the arguments of a mount helper into those of `plumeria mount`. Returns other command
/// lines unchanged.
pub(crate) fn arguments(given: Vec<OsString>) -> Vec<OsString> {
    match &given[..] {
        [program, ..] if has_helper_name(Path::new(program)) => translate(&given),
        // No subcommand has a slash or a dot in its name.
        [start @ .., flag, options]
            if flag == "-o"
                && let [_, source, _] = start
                && source.as_bytes().iter().any(|byte| b"/.".contains(byte)) =>
        {
            translate(&[start, &[flag.clone(), without_added_options(options)]].concat())
        }
        _ => given,
    }
}

/// `mount.fuse` appends `dev` and `suid` unless the user has given their opposites.
fn without_added_options(options: &OsStr) -> OsString {
    let options = options.as_bytes();
    let options = options.strip_suffix(b",suid").unwrap_or(options);
    OsStr::from_bytes(options.strip_suffix(b",dev").unwrap_or(options)).to_owned()
}

/// `SOURCE TARGET [-sfnv] [-o OPTIONS] [-t TYPE] [-N NAMESPACE]`. `-n` concerns only `/etc/mtab`,
/// which is never written. `-N` is passed on, and clap refuses it.
fn translate(given: &[OsString]) -> Vec<OsString> {
    let mut all: Vec<OsString> = vec!["plumeria".into(), "mount".into(), "--detach".into()];
    let (mut verbose, mut source) = (false, None);
    let mut rest = given.iter().skip(1);
    while let Some(argument) = rest.next() {
        if argument == "-o" {
            all.push("-o".into());
            all.extend(rest.next().cloned());
        } else if argument == "-t" {
            rest.next();
        } else if let Some(letters) = switches(argument) {
            verbose |= letters.contains(&b'v');
            all.extend(letters.contains(&b's').then(|| "--sloppy".into()));
            all.extend(letters.contains(&b'f').then(|| "--fake".into()));
        } else {
            source = source.or(Some(argument));
            all.push(argument.clone());
        }
    }
    all.extend(source.into_iter().flat_map(|source| ["--source".into(), source.clone()]));
    all.extend((!verbose).then(|| "--quiet".into()));
    all
}

/// The letters of an argument such as `-s` or `-nv`.
fn switches(argument: &OsStr) -> Option<&[u8]> {
    let letters = argument.as_bytes().strip_prefix(b"-")?;
    (!letters.is_empty() && letters.iter().all(|letter| b"sfnv".contains(letter)))
        .then_some(letters)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::arguments;

    fn given(text: &str) -> Vec<OsString> {
        arguments(text.split(' ').map(OsString::from).collect())
    }

    #[test]
    fn translates_helper_arguments() {
        let same = given("plumeria mount --detach /c.toml /mnt -o rw,_netdev --source /c.toml");
        let helper = "/sbin/mount.fuse.plumeria /c.toml /mnt -n -v -o rw,_netdev -t fuse.plumeria";
        assert_eq!(given(helper), same);
        assert_eq!(given("plumeria status -v"), ["plumeria", "status", "-v"]);
    }

    #[test]
    fn translates_switches_and_mount_fuse() {
        let expected =
            given("plumeria mount --detach /c.toml /mnt --sloppy --fake --source /c.toml --quiet");
        assert_eq!(given("mount.plumeria /c.toml /mnt -sfn"), expected);
        let expected = given("plumeria mount --detach /c.toml /mnt -o rw --source /c.toml --quiet");
        for options in ["rw", "rw,dev,suid"] {
            assert_eq!(given(&format!("plumeria /c.toml /mnt -o {options}")), expected);
        }
        assert!(given("plumeria /c.toml /mnt -o suid,dev,suid").contains(&"suid".into()));
        assert_eq!(given("plumeria mount /mnt -o ro"), ["plumeria", "mount", "/mnt", "-o", "ro"]);
    }
}
