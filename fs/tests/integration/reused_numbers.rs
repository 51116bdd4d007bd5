//! A function that takes a path never reaches the file that has reused an inode number meanwhile.

use std::{pin::pin, task::Poll, time::Duration};

use bytes::Bytes;
use fs::{Error, Fs, InodeNo, path};
use lockservice::Locks as _;
use world::internal::testing::{sleep, virtual_time};

use crate::common::{ME, Mount, ROOT, Volume, two_without_loans};

const SIZE: usize = 3 << 20;

fn content(byte: u8) -> Bytes {
    vec![byte; SIZE].into()
}

/// Removes the file, and creates others until one has its number. An open file keeps its number.
async fn reuse(volume: &Volume, owner: Mount, ino: InodeNo) -> Option<(Mount, String)> {
    path::remove_all(&owner.fs, "/file").await.unwrap();
    owner.fs.close().await.unwrap();
    owner.clerk.close().await.unwrap();
    let next = volume.mount_without_loans().await;
    next.fs.free_orphans(&[ino]).await.unwrap();
    for name in (0..3).map(|number| format!("/other-{number}")) {
        if path::write_file(&next.fs, &name, content(9), ME).await == Ok(ino) {
            return Some((next, name));
        }
    }
    None
}

/// Suspends `call` at each of its waits in turn, and replaces the file meanwhile.
async fn check(call: impl AsyncFn(&Fs) -> Result<(), Error>) {
    let mut reuses = 0;
    for waits in 1.. {
        let (volume, owner, caller) = two_without_loans().await;
        let ino = owner.file(ROOT, "file", &content(7)).await;
        owner.fs.sync().await.unwrap();
        let mut call = pin!(call(&caller.fs));
        let mut polls = 0;
        let advance = std::future::poll_fn(|context| {
            polls += 1;
            match call.as_mut().poll(context) {
                Poll::Pending if polls < waits => Poll::Pending,
                outcome => Poll::Ready(outcome.is_ready()),
            }
        });
        if advance.await {
            break;
        }
        // The replacement may need a lock that the suspended call keeps.
        let resume = async {
            sleep(Duration::from_secs(1)).await;
            call.await
        };
        let (result, reused) = tokio::join!(resume, reuse(&volume, owner, ino));
        assert!(matches!(result, Ok(()) | Err(Error::NotFound | Error::Stale)), "{result:?}");
        if let Some((next, name)) = reused {
            reuses += 1;
            assert!(path::read_file(&next.fs, &name).await.unwrap() == content(9), "{waits}");
        }
    }
    assert!(reuses > 0, "the number was never reused");
}

#[virtual_time]
#[test]
async fn read_returns_the_bytes_of_one_file() {
    check(async |fs| path::read_file(fs, "/file").await.map(|it| assert!(it == content(7)))).await;
}

#[virtual_time]
#[test]
async fn write_changes_no_other_file() {
    check(async |fs| path::write_file(fs, "/file", content(8), ME).await.map(drop)).await;
}
