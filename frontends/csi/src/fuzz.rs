//! The decoders of handles, names, mount options and HTTP/2 headers, for fuzzing.

use std::collections::BTreeMap;

use world::fuzz::Decoder;

use crate::{
    controller::parameters::Parameters, grpc::authority, handle::Handle, marker::Settings,
    mount_options::MountOptions,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "volume handle", decode: handle, samples: || vec![b"main:/a/b#c".into()] },
    Decoder {
        name: "claim parameters",
        decode: parameters,
        samples: || vec![b"pvc-1 volume=a directory=/b/c mode=0770 uid=1 gid=2 inodes=3".into()],
    },
    Decoder {
        name: "claim options",
        decode: |input| {
            MountOptions::parse(&[str::from_utf8(input).ok()?.to_owned()]).ok().map(drop)
        },
        samples: || vec![b"ro,noexec,follow=5s,hard".into()],
    },
    Decoder {
        name: "claim marker",
        decode: |input| Settings::parse(input).map(drop),
        samples: || vec![b"mode=777,uid=0,gid=0,inodes=5".into()],
    },
    Decoder {
        name: "header block",
        decode: |input| authority::rewrite(input).map(|new| assert!(new.len() <= input.len())),
        samples: || vec![b"\x83\x41\x04/a/b\x40\x02te\x01a\xbe".into()],
    },
];

fn handle(input: &[u8]) -> Option<()> {
    let handle = Handle::parse(str::from_utf8(input).ok()?).ok()?;
    assert!(handle.names.iter().all(|name| name != ".." && !name.contains('/')));
    Some(())
}

fn parameters(input: &[u8]) -> Option<()> {
    let mut words = str::from_utf8(input).ok()?.split(' ');
    let name = words.next()?;
    let pairs = words.filter_map(|word| word.split_once('='));
    let pairs: BTreeMap<String, String> = pairs.map(|(a, b)| (a.into(), b.into())).collect();
    let claim = Parameters::parse(name, &pairs).ok()?.handle;
    assert_eq!(Handle::parse(&claim.to_string()).ok(), Some(claim));
    Some(())
}
