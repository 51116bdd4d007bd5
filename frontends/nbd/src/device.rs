//! A disk of a fixed size that is addressed in bytes, on a virtual disk that is addressed in sectors.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use async_trait::async_trait;
use blockstore::{BLOCK, Credit, Durability, Error, Offset, PAGE, SECTOR, VirtualDisk};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::{RwLock, RwLockWriteGuard};
use world::World;

use crate::allocation::Allocation;
use crate::allocation::OtherWriter;
use blockstore::client::Client;

/// A device that needs space asks for enough to write this much in the same pattern.
const TARGET_CREDIT: u64 = 256 << 20;
/// The largest device: 1 EiB. NBD clients keep offsets in signed 64-bit integers.
pub const MAX_SIZE: u64 = 1 << 60;
/// The largest write of zeros.
const MAX_ZEROS_BYTES: u64 = 4 << 20;

/// What clients may do with a device.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// Only read.
    ReadOnly,
    /// Read and write.
    ReadWrite,
}

/// The content that a device had when it was opened.
#[async_trait]
pub trait Content: Send + Sync {
    /// Whether a read that has ended before this call may have returned other content.
    async fn is_replaced(&self) -> Result<bool, Error>;
}

/// A volume as NBD clients see it.
pub struct Device {
    pub(crate) world: World,
    pub(crate) name: String,
    pub(crate) size: u64,
    pub(crate) access: Access,
    /// Without this, clients cannot ask for holes.
    pub(crate) allocation: Option<Allocation>,
    /// Set if the disk's content can be replaced meanwhile.
    pub(crate) content: Option<Box<dyn Content>>,
    disk: Arc<dyn VirtualDisk>,
    credit: Mutex<Credit>,
    /// The last request for space was refused.
    is_full: AtomicBool,
    /// Held shared by changes. Held exclusively to change part of a sector, and to renew the grant.
    changes: RwLock<()>,
    /// A change failed and may still be in flight, so it could overwrite a later one.
    has_unsettled_change: AtomicBool,
}

impl Device {
    /// The first `size` bytes of `disk`, which clients select as `name` or as the default export.
    /// `size` is at most [`MAX_SIZE`].
    #[must_use]
    pub fn new(
        world: &World,
        disk: Arc<dyn VirtualDisk>,
        (name, size): (&str, u64),
        access: Access,
    ) -> Self {
        Self {
            world: world.clone(),
            name: name.to_owned(),
            size,
            access,
            allocation: None,
            content: None,
            disk,
            credit: Mutex::default(),
            is_full: AtomicBool::new(false),
            changes: RwLock::new(()),
            has_unsettled_change: AtomicBool::new(false),
        }
    }

    /// Makes all writes durable and returns the space grant.
    ///
    /// # Errors
    /// If the flush fails. A write may then be in flight.
    pub async fn close(&self) -> Result<(), Error> {
        self.flush().await?;
        if self.access == Access::ReadWrite {
            let request = self.credit.lock().surrender();
            // If this fails, the volume map expires the grant because it is not renewed.
            let _ = self.disk.reserve(request).await;
        }
        Ok(())
    }

    pub(crate) async fn read(&self, offset: u64, length: u64) -> Result<Bytes, Error> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        let (start, end) = covering(offset, length, SECTOR);
        let bytes = self.disk.read(Offset(start), end - start).await?;
        self.check_content().await?;
        Ok(bytes.slice((offset - start) as usize..(offset - start + length) as usize))
    }

    /// Fails if what was read before this call may be of other content.
    pub(crate) async fn check_content(&self) -> Result<(), Error> {
        match &self.content {
            Some(content) if content.is_replaced().await? => {
                Err(Error::Invalid("the volume's content was replaced: start the export again"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn write(
        &self,
        offset: u64,
        data: Bytes,
        when: Durability,
    ) -> Result<(), Error> {
        let length = data.len() as u64;
        if length == 0 {
            return Ok(());
        }
        self.settle().await?;
        let written = offset..offset + length;
        let (start, end) = covering(offset, length, SECTOR);
        if end - start == length {
            let mut guard = self.changes.read().await;
            if !self.try_charge(&written).await? {
                drop(guard);
                guard = self.charge_exclusively(&written).await?.downgrade();
            }
            let result = self.note_outcome(self.disk.write(Offset(start), vec![data], when).await);
            drop(guard);
            return result;
        }
        let _guard = self.charge_exclusively(&written).await?;
        let head = self.read(start, offset - start).await?;
        let tail = self.read(offset + length, end - offset - length).await?;
        self.note_outcome(self.disk.write(Offset(start), vec![head, data, tail], when).await)
    }

    /// Frees the whole pages of a range.
    pub(crate) async fn trim(&self, offset: u64, length: u64) -> Result<(), Error> {
        let Some((start, end)) = whole_pages(offset, length) else { return Ok(()) };
        self.settle().await?;
        let _guard = self.changes.read().await;
        self.note_outcome(self.disk.discard(Offset(start), end - start).await)
    }

    /// Makes a range read as zeros. With `may_trim`, its whole pages are freed.
    pub(crate) async fn zero(&self, offset: u64, length: u64, may_trim: bool) -> Result<(), Error> {
        let end = offset + length;
        let hole = whole_pages(offset, length).filter(|_| may_trim).unwrap_or((end, end));
        self.trim(hole.0, hole.1 - hole.0).await?;
        for (start, end) in [(offset, hole.0), (hole.1, end)] {
            for at in (start..end).step_by(MAX_ZEROS_BYTES as usize) {
                let zeros = BytesMut::zeroed(MAX_ZEROS_BYTES.min(end - at) as usize);
                self.write(at, zeros.freeze(), Durability::Later).await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn flush(&self) -> Result<(), Error> {
        match self.access {
            Access::ReadOnly => Ok(()),
            Access::ReadWrite => self.disk.flush().await,
        }
    }

    /// Charges a write to the credit. On a full cluster, an overwrite passes without that.
    async fn try_charge(&self, written: &Range<u64>) -> Result<bool, Error> {
        if self.credit.lock().try_charge(size_in(written, BLOCK), self.world.clock.now()) {
            return Ok(true);
        }
        match self.allocation.as_ref().filter(|_| self.is_full.load(Ordering::Relaxed)) {
            Some(allocation) => allocation.is_own(written.clone()).await,
            None => Ok(false),
        }
    }

    /// Waits for all other changes, and charges a write. Renews the grant if necessary.
    async fn charge_exclusively(
        &self,
        written: &Range<u64>,
    ) -> Result<RwLockWriteGuard<'_, ()>, Error> {
        let guard = self.changes.write().await;
        if self.try_charge(written).await? {
            return Ok(guard);
        }
        // The servers count a write as used space only once it is durable.
        self.disk.flush().await?;
        let bytes = size_in(written, BLOCK);
        let wanted = TARGET_CREDIT * (bytes / size_in(written, PAGE));
        let (request, sent) = (self.credit.lock().request(bytes, wanted), self.world.clock.now());
        let granted = self.disk.reserve(request).await?;
        let is_granted = {
            let mut credit = self.credit.lock();
            credit.grant(granted, sent);
            credit.try_charge(bytes, sent)
        };
        self.is_full.store(!is_granted, Ordering::Relaxed);
        if is_granted || self.try_charge(written).await? { Ok(guard) } else { Err(Error::NoSpace) }
    }

    fn note_outcome(&self, result: Result<(), Error>) -> Result<(), Error> {
        if let Some(allocation) = &self.allocation {
            allocation.note_change();
        }
        result.inspect_err(|_| self.has_unsettled_change.store(true, Ordering::SeqCst))
    }

    /// Waits for changes that timed out. Only a flush does that.
    async fn settle(&self) -> Result<(), Error> {
        if self.has_unsettled_change.load(Ordering::SeqCst) {
            let _guard = self.changes.write().await;
            self.disk.flush().await?;
            self.has_unsettled_change.store(false, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Makes the device report its holes. `blocks` is a client of the view that the device serves.
    #[must_use]
    pub fn report_holes(mut self, blocks: Arc<Client>, writer: OtherWriter) -> Device {
        self.allocation = Some(Allocation::new(blocks, writer));
        self
    }

    /// Makes all reads of the device fail once `content` is replaced. Each read asks it.
    #[must_use]
    pub fn fail_after_replacement(mut self, content: Box<dyn Content>) -> Device {
        self.content = Some(content);
        self
    }
}

/// The start and the end of the whole `unit`s that cover a range.
const fn covering(offset: u64, length: u64, unit: u64) -> (u64, u64) {
    (offset / unit * unit, (offset + length).next_multiple_of(unit))
}

/// The size of the whole `unit`s that cover `range`.
const fn size_in(range: &Range<u64>, unit: u64) -> u64 {
    let (start, end) = covering(range.start, range.end - range.start, unit);
    end - start
}

/// The start and the end of the whole pages within a range, if there are any.
fn whole_pages(offset: u64, length: u64) -> Option<(u64, u64)> {
    let (start, end) = (offset.next_multiple_of(PAGE), (offset + length) / PAGE * PAGE);
    (start < end).then_some((start, end))
}
