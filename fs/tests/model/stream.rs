//! Reads one file sequentially, while this mount and another change data that is prefetched or
//! being prefetched.

use bytes::Bytes;
use fs::{Allocate, Caller, Fs, InodeNo, SetAttributes};

use crate::{OPERATIONS, cluster::Cluster, rng::Rng};

pub(crate) const SIZE: u64 = 3 << 20;

pub(crate) async fn run(seed: u64) {
    let (cluster, mut rng) = (Cluster::new(seed).await, Rng::new(seed ^ 0x57_4ea4));
    let mounts = (cluster.mount("a").await, cluster.mount("b").await);
    let (reader, other) = (&mounts.0.fs, &mounts.1.fs);
    let made = other.create(InodeNo::ROOT, b"f", 0o644, Caller::default()).await.unwrap();
    let ino = made.attributes.ino;
    let mut model: Vec<u8> = (0..SIZE / 8).flat_map(u64::to_le_bytes).collect();
    for piece in model.chunks(64 << 10) {
        other.append(ino, Bytes::copy_from_slice(piece)).await.unwrap();
    }
    let mut at = 0;
    for _ in 0..OPERATIONS {
        let end = SIZE.min(at + 1 + rng.below(100_000));
        let read = reader.read(ino, at, end - at).await.unwrap().concat();
        assert!(read == model[at as usize..end as usize], "bytes {at} to {end}");
        if rng.below(2) == 0 {
            reader.drop_behind(ino, at, end - at);
        }
        at = end % SIZE;
        let ahead = (at + rng.below(150_000)) % SIZE;
        match rng.below(16) {
            0 => change(other, (ino, ahead), &mut model, &mut rng).await,
            1..=4 => change(reader, (ino, ahead), &mut model, &mut rng).await,
            5 => reader.fsync(ino).await.unwrap(),
            _ => {}
        }
    }
    reader.close().await.unwrap();
    other.close().await.unwrap();
    cluster.check().await;
}

/// Changes the file's data from `at` on, keeping its size.
pub(crate) async fn change(fs: &Fs, (ino, at): (InodeNo, u64), model: &mut [u8], rng: &mut Rng) {
    let rest = &mut model[at as usize..];
    let length = rest.len().min(1 + rng.below(20_000) as usize);
    match rng.below(20) {
        0 => {
            rest.fill(0);
            for size in [at, SIZE].map(Some) {
                fs.setattr(ino, SetAttributes { size, ..SetAttributes::default() }).await.unwrap();
            }
        }
        1..=6 => {
            rest[..length].fill(0);
            fs.allocate(ino, at, length as u64, Allocate::Punch).await.unwrap();
        }
        _ => {
            rest[..length].fill(rng.next_u64() as u8);
            fs.write(ino, at, Bytes::copy_from_slice(&rest[..length])).await.unwrap();
        }
    }
}
