//! Deleting a directory and creating it again gives nobody more access.

use fs::{
    InodeNo, Node, SetAttributes, XattrMode,
    permissions::{ACCESS_ACL, DEFAULT_ACL, READ, SEARCH, User, WRITE},
};
use lockservice::Locks as _;
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};
use world::testing::virtual_time;

use super::{ALICE, BOB, Volume, start, user};

const OWNERS: [u32; 3] = [0, ALICE, BOB];
const GROUPS: [u32; 3] = [50, 60, 70];
/// Users who own nothing. An ACL may name the first.
const BYSTANDERS: [u32; 2] = [2000, 2001];

/// The tag, permissions and ID of an ACL entry.
type Entry = (u32, u32, u32);

/// An ACL with the bits of `mode`. With a `named` entry, it also has `mask`.
fn acl(mode: u32, named: Option<Entry>, mask: u32) -> Vec<Entry> {
    let mut entries = vec![(1, mode >> 6 & 7, !0), (4, mode >> 3 & 7, !0), (0x20, mode & 7, !0)];
    entries.extend(named.into_iter().flat_map(|named| [named, (0x10, mask, !0)]));
    entries.sort_unstable();
    entries
}

/// Changes to the permissions of a directory.
#[derive(Debug, Default)]
struct Settings {
    uid: Option<u32>,
    gid: Option<u32>,
    mode: Option<u32>,
    access: Option<Vec<Entry>>,
    default: Option<Vec<Entry>>,
}

impl Settings {
    async fn apply(&self, volume: &Volume, ino: InodeNo) {
        let Self { uid, gid, mode, .. } = *self;
        let change = SetAttributes { uid, gid, mode, ..Default::default() };
        volume.mount.setattr(ino, change).await.unwrap();
        for (name, entries) in [(ACCESS_ACL, &self.access), (DEFAULT_ACL, &self.default)] {
            let Some(entries) = entries else { continue };
            let words = entries.iter().flat_map(|(tag, bits, id)| [tag | bits << 16, *id]);
            let value: Vec<u8> = [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect();
            volume.mount.setxattr_as(ino, name, &value, XattrMode::Set, false).await.unwrap();
        }
    }
}

struct Random(SplitMix64);

impl Random {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.next_u32() as usize % choices.len()]
    }

    fn maybe<T>(&mut self, percent: u32, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        (self.0.next_u32() % 100 < percent).then(|| make(self))
    }

    fn bits(&mut self) -> u32 {
        self.pick(&[0, 0, 0, 1, 3, 4, 5, 5, 5, 7, 7, 7])
    }

    fn mode(&mut self) -> u32 {
        self.pick(&[0o700, 0o700, 0o2700, 0o2700, 0o1700]) | self.bits() << 3 | self.bits()
    }

    fn acl(&mut self) -> Vec<Entry> {
        let (tag, id) = self.pick(&[(2, BYSTANDERS[0]), (8, GROUPS[0]), (8, GROUPS[1])]);
        acl(self.mode(), self.maybe(70, |it| (tag, it.bits(), id)), self.bits())
    }

    fn settings(&mut self, percent: u32) -> Settings {
        Settings {
            uid: self.maybe(percent, |it| it.pick(&OWNERS)),
            gid: self.maybe(percent, |it| it.pick(&GROUPS)),
            mode: self.maybe(percent, Self::mode),
            access: self.maybe(percent / 4, Self::acl),
            default: self.maybe(percent / 2, Self::acl),
        }
    }

    fn user(&mut self) -> User {
        // Most random modes let only root delete and create.
        let uid = self.maybe(30, |it| it.pick(&OWNERS)).unwrap_or(0);
        User { gid: self.pick(&GROUPS), groups: GROUPS.to_vec(), ..user(uid) }
    }
}

/// What the bystanders, in every set of groups, may do with `parent/dir` and with a new file in it.
async fn rights(volume: &Volume, parent: &str, writer: &User) -> Vec<(User, &'static str)> {
    let above = volume.ino(parent).await;
    let directory = volume.ino(&format!("{parent}/dir")).await;
    let file = volume.mount.create(directory, b"probe", 0o666, writer.caller()).await;
    let file = file.unwrap().attributes.ino;
    let mut rights = Vec::new();
    for (uid, set) in BYSTANDERS.into_iter().flat_map(|uid| (0..8).map(move |set| (uid, set))) {
        let groups = (0..3).filter(|at| set >> at & 1 == 1).map(|at| GROUPS[at]).collect();
        let user = User { groups, ..user(uid) };
        let may = async |ino, bits| user.may_access(&volume.mount, ino, bits).await.unwrap();
        if !may(above, SEARCH).await {
            continue;
        }
        let may_enter = may(directory, SEARCH).await;
        let checks = [
            ("list", may(directory, READ).await),
            ("enter", may_enter),
            ("create", may_enter && may(directory, WRITE | SEARCH).await),
            ("read", may_enter && may(file, READ).await),
            ("write", may_enter && may(file, WRITE).await),
        ];
        rights.extend(
            checks.into_iter().filter(|(_, has)| *has).map(|(right, _)| (user.clone(), right)),
        );
    }
    volume.mount.release(file);
    volume.mount.unlink(directory, b"probe").await.unwrap();
    rights
}

async fn mkdir(volume: &Volume, parent: InodeNo, maker: &User) {
    volume.mount.make(parent, b"dir", Node::directory(0o777), maker.caller()).await.unwrap();
}

#[virtual_time]
#[test]
async fn delete_and_put_never_widen_access() {
    const CASES: u64 = 1000;
    let (volume, s3) = Volume::new().await;
    let key = |user: &User| s3.with_key(user.clone(), &[], false);
    let mut recreated = 0;
    for seed in 0..CASES {
        let mut random = Random(SplitMix64::seed_from_u64(seed));
        let parent = format!("/bucket{seed}");
        let path = format!("{parent}/dir");
        let file = format!("{path}/file");
        let above = volume.mkdir(&parent).await;
        let settings = [100, 30, 15].map(|percent| random.settings(percent));
        let [maker, deleter, writer] = [(); 3].map(|()| random.user());

        settings[0].apply(&volume, above).await;
        let is_implied =
            random.pick(&[false, true]) && key(&maker).put(&file, "").await.status == 200;
        if !is_implied {
            mkdir(&volume, above, &maker).await;
        }
        let made = fs::path::stat(&volume.mount, &path).await.unwrap();
        settings[1].apply(&volume, made.ino).await;
        settings[2].apply(&volume, above).await;

        let before = rights(&volume, &parent, &writer).await;
        key(&deleter).delete(&file).await;
        key(&deleter).delete(&format!("{path}/")).await;
        if volume.names(&parent).await.is_empty() && key(&writer).put(&file, "").await.status == 200
        {
            recreated += 1;
            let after = rights(&volume, &parent, &writer).await;
            let gained = after.iter().find(|right| !before.contains(right));
            assert_eq!(gained, None, "seed {seed}: {settings:?}");
        }
    }
    assert!(recreated > CASES / 5, "only {recreated} directories were recreated");
}

#[virtual_time]
#[test]
async fn ordinary_directories_are_deleted() {
    let (volume, s3) = Volume::new().await;
    let team = Some((8, 7, 60));
    // The parent's mode and default ACL, the umask of Alice's `mkdir`, and who deletes its result.
    let layouts = [
        (0o755, None, 0o022, 0),
        (0o777, None, 0o002, BOB),
        (0o700, None, 0o077, ALICE),
        (0o750, None, 0o027, 0),
        (0o2770, None, 0o007, BOB),
        (0o2775, None, 0o022, BOB),
        (0o775, Some(acl(0o755, team, 7)), 0o022, BOB),
        (0o2770, Some(acl(0o770, team, 7)), 0o022, BOB),
    ];
    for (number, (mode, default, umask, deleter)) in layouts.into_iter().enumerate() {
        let parent = format!("/bucket{number}");
        let above = volume.mkdir(&parent).await;
        Settings { mode: Some(mode), default, ..Settings::default() }.apply(&volume, above).await;
        mkdir(&volume, above, &User { umask, ..user(ALICE) }).await;
        let deleter = s3.with_key(User { groups: vec![ALICE], ..user(deleter) }, &[], false);
        deleter.delete(&format!("{parent}/dir/")).await;
        for key in ["marked/", "a/b/file"] {
            s3.put(&format!("{parent}/{key}"), "").await.ok();
            s3.with_key(user(0), &[], false).delete(&format!("{parent}/{key}")).await;
        }
        assert_eq!(volume.names(&parent).await, [""; 0], "{parent}");
    }
}

#[virtual_time]
#[test]
async fn directory_that_admits_fewer_users_than_its_parent_is_not_deleted() {
    let (volume, s3) = Volume::new().await;
    let guest = acl(0o770, Some((2, 5, BOB)), 7);
    // The mode of both, the directory's group, and the parent's ACL.
    let layouts = [(0o2770, 60, None), (0o770, 60, None), (0o770, ALICE, Some(guest))];
    for (number, (mode, gid, access)) in layouts.into_iter().enumerate() {
        let parent = format!("/bucket{number}");
        let path = format!("{parent}/dir/");
        let own = Settings { mode: Some(mode), gid: Some(gid), ..Settings::default() };
        own.apply(&volume, volume.mkdir(&path).await).await;
        let above = Settings { mode: Some(mode), access, ..Settings::default() };
        above.apply(&volume, volume.ino(&parent).await).await;
        s3.delete(&path).await.fails(403, "AccessDenied");
    }
}

#[virtual_time]
#[test]
async fn directory_stays_if_its_next_group_could_gain_access() {
    let (volume, s3) = Volume::new().await;
    let above = volume.mkdir("/team").await;
    let default = Some(acl(0o770, Some((8, 7, 60)), 7));
    Settings { mode: Some(0o770), default, ..Settings::default() }.apply(&volume, above).await;
    // Only Alice's group can enter the parent, so nobody gains if her own directory goes.
    for (maker, left) in [(ALICE, &[][..]), (0, &["dir"])] {
        let maker = s3.with_key(user(maker), &[], false);
        maker.put("/team/dir/file", "").await.ok();
        maker.delete("/team/dir/file").await.ok();
        assert_eq!(volume.names("/team").await, left);
    }
}

#[virtual_time]
#[test]
async fn private_bucket_is_not_deleted() {
    let (volume, s3) = Volume::new().await;
    volume.chmod("/data", 0o750).await;
    s3.put("/data/file", "").await.ok();
    s3.delete("/data").await.fails(409, "BucketNotEmpty");
    s3.delete("/data/file").await.ok();
    s3.send("POST /data/file?uploads", &[], "").await.ok();
    s3.delete("/data").await.fails(403, "AccessDenied");
    assert_eq!(s3.get("/data?uploads").await.all("Key"), ["file"]);
    volume.chmod("/data", 0o755).await;
    s3.delete("/data").await.ok();
}

#[virtual_time]
#[test]
async fn object_inherits_from_a_directory_that_reuses_an_inode_number() {
    let (volume, s3) = Volume::new().await;
    let (first, clerk) = start(&volume.world, &volume.disk, &volume.locks).await;
    let old = fs::path::make_directories(&first, "/data/dir", user(ALICE).caller()).await.unwrap();
    let replace = async {
        fs::path::remove_all(&first, "/data/dir").await.unwrap();
        first.close().await.unwrap();
        clerk.close().await.unwrap();
        assert_eq!(volume.mount.free_orphans(&[old]).await, Ok(Vec::new()));
        let mut tries = 0;
        while volume.mkdir("/data/dir").await != old {
            tries += 1;
            assert!(tries < 10, "the number was not reused");
            fs::path::remove_all(&volume.mount, "/data/dir").await.unwrap();
        }
        let private = Settings { default: Some(acl(0o700, None, 0)), ..Settings::default() };
        private.apply(&volume, old).await;
    };
    s3.put_during("/data/dir/x", &[], replace).await.ok();
    assert_eq!(fs::path::stat(&volume.mount, "/data/dir/x").await.unwrap().mode, 0o600);
}
