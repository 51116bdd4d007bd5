//! Gives unreachable inodes a name in `/lost+found`.
//!
//! The inodes may come from private directories, so only the owner of the root directory can enter
//! `lost+found`.

use super::{
    action::Action,
    directory::Entries,
    planner::Planner,
    tree::{Link, Tree},
};
use crate::{
    error::Error,
    layout::{
        geometry::{BITMAP_BITS, InodeNo, SEGMENTS, SegmentNo},
        inode::FileType,
    },
};

const NAME: &str = "lost+found";
const MODE: u32 = 0o700;

impl Planner {
    pub(super) async fn reconnect(
        &mut self,
        tree: &mut Tree,
        unreachable: Vec<InodeNo>,
    ) -> Result<(), Error> {
        if unreachable.is_empty() {
            return Ok(());
        }
        let directory = self.lost_and_found(tree).await?;
        let taken = self.edited_entries(tree, directory).await?;
        for ino in unreachable {
            let name = unused_name(&format!("#{ino}"), &taken);
            add_name(tree, directory, name, ino, self.nodes[&ino].kind);
            self.actions.push(Action::Reconnect { ino });
        }
        Ok(())
    }

    /// Finds or creates the directory. If a file or another user's directory has the name, the
    /// name gets a number.
    async fn lost_and_found(&mut self, tree: &mut Tree) -> Result<InodeNo, Error> {
        let root = self.inode(InodeNo::ROOT).await?;
        let taken = self.edited_entries(tree, InodeNo::ROOT).await?;
        for &(ino, kind) in candidates(NAME).map_while(|name| taken.get(&name)) {
            if kind == FileType::Directory && [0, root.uid].contains(&self.inode(ino).await?.uid) {
                self.edit(ino).await?.mode &= !0o077;
                return Ok(ino);
            }
        }
        let ino = self.unused_inode(tree)?;
        self.create_directory(ino, MODE, root.uid, root.gid);
        add_name(tree, InodeNo::ROOT, unused_name(NAME, &taken), ino, FileType::Directory);
        Ok(ino)
    }

    /// An inode that nothing refers to, so that no old entry leads to it after an interruption.
    fn unused_inode(&self, tree: &Tree) -> Result<InodeNo, Error> {
        let segments = (0..SEGMENTS).filter_map(SegmentNo::new);
        let mut all = segments
            .flat_map(|segment| (1..BITMAP_BITS).filter_map(move |i| InodeNo::new(segment, i)));
        let is_unused = |ino: &InodeNo| {
            !self.nodes.contains_key(ino)
                && !self.edited.contains_key(ino)
                && !tree.dangling.contains(ino)
        };
        all.find(is_unused).ok_or(Error::NoSpace)
    }
}

fn add_name(tree: &mut Tree, directory: InodeNo, name: Vec<u8>, ino: InodeNo, kind: FileType) {
    tree.edits.entry(directory).or_default().added.insert(name.clone(), (ino, kind));
    if kind == FileType::Directory {
        tree.parents.insert(ino, Link { directory, name, has_type: true });
    } else {
        tree.names.insert(ino, 1);
    }
}

/// `name`, `name-1`, `name-2` and so on.
fn candidates(name: &str) -> impl Iterator<Item = Vec<u8>> {
    let numbered = (1_u64..).map(move |number| format!("{name}-{number}"));
    std::iter::once(name.to_owned()).chain(numbered).map(String::into_bytes)
}

fn unused_name(name: &str, taken: &Entries) -> Vec<u8> {
    candidates(name).find(|name| !taken.contains_key(name)).expect("the candidates never end")
}
