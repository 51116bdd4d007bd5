//! The report of a restore with losses. It follows the restore record, in a chunk that no backup has.

use blockstore::{BLOCK, CHUNK, Durability, Offset, PAGE, VirtualDisk as _};
use bytes::Bytes;
use fs::layout::geometry::RESTORE_RECORD;

use super::{CANNOT_WRITE, Restore};
use crate::{
    connect::Connector,
    error::{Context as _, Error},
};

/// The page with the length of the report.
const HEADER: Offset = Offset(RESTORE_RECORD.0 + BLOCK);
const START: u64 = HEADER.0 + PAGE;
/// The longest report.
pub const MAX_REPORT_BYTES: usize = (CHUNK - BLOCK - PAGE) as usize;
const REQUEST_BYTES: usize = 1 << 20;

/// Replaces the volume's report with the start of `report`. The end of the restore makes it durable.
///
/// # Errors
/// If the cluster is full, or the disk fails.
pub async fn write_report(restore: &Restore, report: &[u8]) -> Result<(), Error> {
    let report = &report[..report.len().min(MAX_REPORT_BYTES)];
    let mut bytes = (report.len() as u64).to_le_bytes().to_vec();
    bytes.resize(PAGE as usize, 0);
    bytes.extend_from_slice(report);
    bytes.resize(bytes.len().next_multiple_of(BLOCK as usize), 0);
    let disk = &restore.session.disk;
    for (at, part) in (HEADER.0..).step_by(REQUEST_BYTES).zip(bytes.chunks(REQUEST_BYTES)) {
        restore.credit.charge(&restore.connector.world, disk, part.len() as u64).await?;
        let written = disk.write(Offset(at), vec![Bytes::copy_from_slice(part)], Durability::Later);
        written.await.or_failed(CANNOT_WRITE)?;
    }
    Ok(())
}

/// The last report in the connector's volume, which is empty if there is none. A later restore without
/// losses leaves it in place.
///
/// # Errors
/// If the cluster is unreachable, or the report is lost.
pub async fn read_report(connector: &Connector) -> Result<Vec<u8>, Error> {
    let (disk, cannot) = (connector.open_reader().await?, "cannot read the report of the restore");
    let header = disk.read(HEADER, PAGE).await.or_failed(cannot)?;
    let length = header.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    let (length, mut report) = (length.min(MAX_REPORT_BYTES as u64), Vec::new());
    for offset in (0..length).step_by(REQUEST_BYTES) {
        let part = (length - offset).min(REQUEST_BYTES as u64).next_multiple_of(PAGE);
        report.extend_from_slice(&disk.read(Offset(START + offset), part).await.or_failed(cannot)?);
    }
    report.truncate(length as usize);
    Ok(report)
}
