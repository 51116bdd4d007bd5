//! Workloads on an array in a mapped file, as NumPy's `memmap` has.

use std::fs;

use anyhow::{Result, ensure};

use super::{Input, multi_mount::directory, single_mount::timed};
use crate::{cluster::Cluster, measure::Mapping};

/// An array must fit in the share of the kernel's dirty pages that a mount can get.
const MAX_ARRAY_MIB: u64 = 220;
/// Each row has its own page, so filling a column changes every page.
const ROW_BYTES: usize = 4096;
const COLUMNS: u8 = 6;
const READERS: usize = 8;

pub(super) fn array_mib(input: &Input) -> u64 {
    input.mib.min(MAX_ARRAY_MIB)
}

/// A fills the first columns of an array. Right after that, several readers on B map it.
pub(super) fn arrays(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let (path, other) = (directory(cluster, name)?.join("array"), cluster.mount("other")?);
    let file = fs::File::options().read(true).write(true).create_new(true).open(path)?;
    file.set_len(array_mib(input) << 20)?;
    let filled = timed(|| {
        let mut mapping = Mapping::shared(&file)?;
        for column in 0..COLUMNS {
            let rows = mapping.bytes_mut().chunks_mut(ROW_BYTES);
            rows.for_each(|row| row[usize::from(column)] = column + 1);
        }
        // On Linux, this is what `msync` does.
        Ok(file.sync_all()?)
    })?;
    drop(file);
    let expected: Vec<u8> = (1..=COLUMNS).collect();
    let read = timed(|| {
        let open = |_| fs::File::open(other.path.join(name).join("array"));
        for file in (0..READERS).map(open).collect::<Result<Vec<_>, _>>()? {
            let mapping = Mapping::new(&file)?;
            let is_filled = mapping.bytes().chunks(ROW_BYTES).all(|row| row.starts_with(&expected));
            ensure!(is_filled, "read wrong data from the array");
        }
        Ok(())
    })?;
    Ok(vec![filled, read])
}
