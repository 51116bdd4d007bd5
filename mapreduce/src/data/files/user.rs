//! For whom a job works: what it makes is his, and it reads nothing that he may not read. In a mount the kernel sees to
//! that; between a job and the file system there is no kernel. That a user is who he says he is is not known here.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use fs::InodeNo;
use serde::{Deserialize, Serialize};

use super::{DirEntry, Files, Stat};

/// What somebody wants to do with a file or directory, as in its permission bits.
pub(crate) const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;

/// Tags in an access control list, as Linux keeps it.
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;

/// Who submitted a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    /// Root, who may do anything, is 0.
    pub uid: u32,
    /// The group of what is made.
    pub gid: u32,
    /// Other groups.
    pub groups: Vec<u32>,
    /// Permission bits that what is made does not get.
    pub umask: u32,
}

impl User {
    /// Whether the mode and the access list (empty: none) of what `owner` and `group` have let this user do all that he
    /// `wants`.
    pub(super) fn may(
        &self,
        (owner, group): (u32, u32),
        mode: u32,
        list: &[u8],
        wants: u32,
    ) -> bool {
        let allows = |bits: u32| bits & wants == wants;
        if self.uid == 0 {
            return true;
        }
        if self.uid == owner {
            return allows(mode >> 6);
        }
        // Behind a version there are entries of tag, permissions and number.
        let entry = |raw: &[u8]| {
            let word = |at: usize| u16::from_le_bytes([raw[at], raw[at + 1]]);
            (word(0), u32::from(word(2)), u32::from(word(4)) | u32::from(word(6)) << 16)
        };
        let entries = || list.get(4..).unwrap_or_default().chunks_exact(8).map(entry);
        // With a list, the group's bits of the mode are the most that it gives to anybody but the owner and others.
        let most = mode >> 3;
        if let Some((_, bits, _)) = entries().find(|(tag, _, id)| *tag == USER && *id == self.uid) {
            return allows(bits & most);
        }
        let belongs = |group: u32| group == self.gid || self.groups.contains(&group);
        let own = entries().find(|(tag, ..)| *tag == GROUP_OBJ).map_or(most, |(_, bits, _)| bits);
        let named = entries().filter(|(tag, _, id)| *tag == GROUP && belongs(*id));
        let mut groups = named.map(|(_, bits, _)| bits).collect::<Vec<_>>();
        groups.extend(belongs(group).then_some(own));
        match &groups[..] {
            [] => allows(mode),
            groups => groups.iter().any(|bits| allows(bits & most)),
        }
    }
}

/// The files as `user` has them.
pub(crate) fn of(files: &Arc<dyn Files>, user: &User) -> Arc<dyn Files> {
    if user.uid == 0 {
        return files.clone();
    }
    Arc::new(Theirs { files: files.clone(), user: user.clone() })
}

struct Theirs {
    files: Arc<dyn Files>,
    user: User,
}

impl Theirs {
    async fn check(&self, ino: InodeNo, wants: u32) -> Result<(), fs::Error> {
        if self.files.may(ino, &self.user, wants).await? {
            Ok(())
        } else {
            Err(fs::Error::NotPermitted)
        }
    }

    /// The directories above `path` may be searched, and in the last one that is there something may be made, if so
    /// wanted.
    async fn reach(&self, path: &str, wants: u32) -> Result<(), fs::Error> {
        let mut last = None;
        for (end, _) in path.trim_end_matches('/').match_indices('/') {
            let above = if end == 0 { "/" } else { &path[..end] };
            let Some(stat) = self.files.stat(above).await? else { break };
            self.check(stat.ino, SEARCH).await?;
            last = Some(stat.ino);
        }
        match last {
            Some(last) if wants != 0 => self.check(last, wants).await,
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl Files for Theirs {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        self.reach(path, 0).await?;
        self.files.stat(path).await
    }
    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        self.check(directory, READ | SEARCH).await?;
        self.files.list(directory).await
    }
    async fn read_link(&self, ino: InodeNo) -> Result<Bytes, fs::Error> {
        self.files.read_link(ino).await
    }
    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        self.check(ino, READ).await?;
        self.files.read(ino, offset, length).await
    }
    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        if self.files.stat(path).await?.is_some() {
            return Ok(());
        }
        self.reach(path, WRITE).await?;
        self.files.make_directories_for(path, &self.user).await
    }
    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        self.reach(path, WRITE).await?;
        self.files.create_for(path, &self.user).await
    }
    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        self.files.write(ino, offset, data).await
    }
    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.sync(ino).await
    }
    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.files.finish(ino).await
    }
    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        self.files.rename(from, to).await
    }
    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        self.files.remove(path).await
    }
    async fn settle(&self) -> Result<(), fs::Error> {
        self.files.settle().await
    }
    async fn may(&self, ino: InodeNo, user: &User, wants: u32) -> Result<bool, fs::Error> {
        self.files.may(ino, user, wants).await
    }
    async fn hosts(
        &self,
        ino: InodeNo,
        offset: u64,
        length: u64,
    ) -> Result<BTreeMap<String, u64>, fs::Error> {
        self.files.hosts(ino, offset, length).await
    }
}

#[cfg(test)]
mod tests {
    use super::{READ, User, WRITE};

    const OWNED: (u32, u32) = (7, 70);

    fn user(uid: u32, gid: u32, groups: &[u32]) -> User {
        User { uid, gid, groups: groups.to_vec(), umask: 0 }
    }

    #[test]
    fn the_first_class_that_a_user_belongs_to_decides_what_he_may() {
        let reads = |user: User, mode| user.may(OWNED, mode, &[], READ);
        assert!(reads(user(0, 0, &[]), 0));
        assert!(reads(user(7, 1, &[]), 0o400) && !reads(user(7, 70, &[]), 0o044));
        assert!(reads(user(8, 70, &[]), 0o040) && reads(user(8, 1, &[2, 70]), 0o040));
        assert!(!reads(user(8, 70, &[]), 0o404));
        assert!(reads(user(8, 1, &[2]), 0o004) && !reads(user(8, 1, &[2]), 0o440));
        assert!(!user(8, 1, &[]).may(OWNED, 0o004, &[], READ | WRITE));
    }

    #[test]
    fn an_access_list_names_users_and_groups_and_its_mask_is_the_most_that_they_get() {
        let entry = |(tag, bits, id): (u16, u16, u32)| {
            [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
        };
        let nobody = u32::MAX;
        let entries = [(1, 6, nobody), (2, 4, 8), (2, 0, 9), (4, 0, nobody), (8, 6, 100_000)];
        let more = [(0x10, 4, nobody), (0x20, 4, nobody)];
        let list: Vec<u8> = entries.into_iter().chain(more).flat_map(entry).collect();
        let list = [&2_u32.to_le_bytes()[..], &list].concat();
        let may = |user: User, wants| user.may(OWNED, 0o644, &list, wants);
        assert!(may(user(8, 1, &[]), READ) && !may(user(9, 1, &[]), READ));
        // Its own group has nothing, whatever the mode says.
        assert!(!may(user(10, 70, &[]), READ));
        assert!(may(user(10, 70, &[100_000]), READ) && !may(user(10, 1, &[100_000]), WRITE));
        assert!(may(user(10, 1, &[]), READ));
        // What is no list says nothing.
        assert!(user(10, 1, &[]).may(OWNED, 0o644, &[2, 0, 0, 0, 1], READ));
    }
}
