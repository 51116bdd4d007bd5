//! Conditional changes of directory entries.

use bytes::Bytes;
use fs::{EntryChange, Error, RenameMode};
use world::testing::virtual_time;

use crate::common::{ME, ROOT, close, two};

#[virtual_time]
#[test]
async fn link_replaces_only_the_accepted_version() {
    let (volume, a, b) = two().await;
    let old = a.file(ROOT, "name", b"old").await;
    let seen = a.fs.getattr(old).await.unwrap().attributes;
    let new = a.fs.create_unnamed(ROOT, 0o644, ME).await.unwrap().attributes.ino;
    a.fs.write(new, 0, Bytes::from_static(b"new")).await.unwrap();
    a.fs.write_back(new).await.unwrap();
    b.fs.write(old, 3, Bytes::from_static(b"er")).await.unwrap();

    let link = EntryChange::Link(new);
    let stale = a.fs.change_entry_if(ROOT, (ROOT, b"name"), link, |now| now == Some(&seen));
    assert_eq!(stale.await, Ok(false));
    assert_eq!(b.find(ROOT, "name").await.unwrap().attributes.ino, old);

    let current =
        a.fs.change_entry_if(ROOT, (ROOT, b"name"), link, |now| now.is_some_and(|it| it.size == 5));
    assert_eq!(current.await, Ok(true));
    a.fs.release(new);
    let found = b.find(ROOT, "name").await.unwrap().attributes;
    assert_eq!((found.ino, found.nlink, found.ctime), (new, 1, found.mtime));
    assert_eq!(b.content(new).await, b"new");
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn nothing_changes_in_a_directory_that_was_moved_out() {
    let (volume, a, b) = two().await;
    let top = a.dir(ROOT, "top").await;
    let moved = a.dir(top, "moved").await;
    let inner = a.dir(moved, "inner").await;
    let make = EntryChange::MakeDirectory(0o755, ME);
    assert_eq!(a.fs.change_entry_if(top, (inner, b"first"), make, |_| true).await, Ok(true));
    let full = a.fs.change_entry_if(top, (moved, b"inner"), EntryChange::Remove, |_| true);
    assert_eq!(full.await, Err(Error::NotEmpty));

    b.fs.rename(top, b"moved", ROOT, b"moved", RenameMode::NoReplace).await.unwrap();
    assert_eq!(a.fs.change_entry_if(top, (inner, b"second"), make, |_| true).await, Ok(false));
    let remove = a.fs.change_entry_if(top, (inner, b"first"), EntryChange::Remove, |_| true);
    assert_eq!(remove.await, Ok(false));
    assert_eq!(b.names(inner).await, ["first"]);
    close(volume, a, b).await;
}
