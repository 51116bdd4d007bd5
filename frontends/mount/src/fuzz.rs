//! The decoder of the state that a daemon receives from its predecessor, for fuzzing.

use world::{Time, fuzz::Decoder};

use crate::{
    descriptors::Descriptors,
    handover::MountState,
    kernel_cache::{inodes::LookupCounts, names::Names},
    lock_owners::LockOwners,
    paths::Paths,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] =
    &[Decoder { name: "handover", decode: handover, samples: || vec![first_format()] }];

/// A state with one item of each kind. Later releases must read these bytes, so never change them.
const FIRST_FORMAT: &str = "\
    0a0218011a260801100118012001280130013801400148015001580162080801100218012001680270017801\
    22150801120b0a016110021808200328041801200528062807320a080210031804200128053a010240094a09\
    080210011a01612001521a0a06080710021802120408021001180122040802180128013001";

fn first_format() -> Vec<u8> {
    world::hex::decode_all(FIRST_FORMAT).unwrap_or_default()
}

fn handover(input: &[u8]) -> Option<()> {
    let MountState { saved, descriptors: table, .. } = MountState::decode(input)?;
    let lookups = LookupCounts::default();
    lookups.restore(&saved.inodes);
    lookups.all().into_iter().for_each(|ino| lookups.forget(ino, 1));
    LockOwners::default().restore(saved.last_handle, &saved.lock_records);
    let mut names = Names::new(0);
    names.restore(&saved.directories);
    names.all_revoked(Time::ZERO);
    let mut paths = Paths::restore(&saved.paths);
    saved.paths.iter().for_each(|it| drop(paths.path(fuse::Ino(it.ino))));
    let descriptors = Descriptors::default();
    descriptors.import(table);
    descriptors.losses();
    Some(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::saved::{SavedInode, SavedMount, SavedRights};

    #[test]
    fn first_format_is_restored_and_saved_unchanged() {
        let bytes = first_format();
        assert_eq!(SavedMount::decode(&bytes[..]).unwrap().encode_to_vec(), bytes);
        let MountState { saved, descriptors: table, .. } = MountState::decode(&bytes).unwrap();
        let (lookups, owners) = (LookupCounts::default(), LockOwners::default());
        lookups.restore(&saved.inodes);
        let rights =
            Some(SavedRights { doubtful: 7, cannot_refresh: true, ..SavedRights::default() });
        assert_eq!(
            lookups.save(),
            [SavedInode { invalid: Vec::new(), rights, ..saved.inodes[0].clone() }]
        );
        owners.restore(saved.last_handle, &saved.lock_records);
        assert_eq!(owners.save(), (saved.last_handle, saved.lock_records));
        assert_eq!(owners.next_handle(), 8);
        let mut names = Names::new(0);
        names.restore(&saved.directories);
        assert_eq!(names.save(), saved.directories);
        assert_eq!(Paths::restore(&saved.paths).save(), saved.paths);
        let descriptors = Descriptors::default();
        descriptors.import(table);
        assert_eq!(descriptors.export().encode_to_vec(), saved.descriptors);
    }
}
