//! The header sector of a journal slot: the owning session, and where replay starts.

use blockstore::{
    PAGE, SECTOR,
    quorum::{MAX_REPLICAS, ReplicaSet},
};
use crc_fast::{CrcAlgorithm::Crc32Iscsi, checksum};
use lockservice::SessionId;

use super::{
    Damaged,
    bytes::{get_u32, get_u64, put_u32, put_u64},
    geometry::JOURNAL_SLOT_BYTES,
    record::Lsn,
};

const MAGIC: u32 = 0x504c_4c48;
const LENGTH: usize = 40;
// The replica set follows, and version 4 ignores it: checksum, count, epoch and servers.
const COUNT: usize = LENGTH + 4;
const EPOCH: usize = COUNT + 4;
const SERVERS: usize = EPOCH + 8;
const SET_END: usize = SERVERS + 8 * MAX_REPLICAS;

/// The header of a mount's journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalHeader {
    /// The session that owns the journal; 0 if none.
    pub session: SessionId,
    /// The size in bytes of the record ring buffer, which starts one page after the header.
    pub ring: u64,
    /// The position of the oldest record that replay needs.
    pub tail: Lsn,
}

impl JournalHeader {
    /// The header of a journal that no session owns.
    pub(crate) const UNUSED: Self = Self { session: SessionId(0), ring: SECTOR, tail: Lsn(0) };

    pub(crate) const fn is_used(&self) -> bool {
        self.session.0 != Self::UNUSED.session.0
    }

    /// Encodes the header sector.
    #[must_use]
    pub fn encode(&self) -> [u8; SECTOR as usize] {
        let mut sector = [0; SECTOR as usize];
        put_u32(&mut sector, 0, MAGIC);
        put_u64(&mut sector, 8, self.session.0);
        put_u64(&mut sector, 16, self.ring);
        put_u64(&mut sector, 24, self.tail.0);
        let crc = checksum(Crc32Iscsi, &sector[8..LENGTH]) as u32;
        put_u32(&mut sector, 4, crc);
        sector
    }

    /// Encodes the header sector of a journal whose newest records are on the servers of `set`.
    pub(crate) fn encode_with(&self, set: Option<&ReplicaSet>) -> [u8; SECTOR as usize] {
        let mut sector = self.encode();
        let Some(set) = set else { return sector };
        put_u32(&mut sector, COUNT, set.servers.len() as u32);
        put_u64(&mut sector, EPOCH, set.epoch);
        for (at, server) in (SERVERS..SET_END).step_by(8).zip(&set.servers) {
            put_u64(&mut sector, at, *server);
        }
        let crc = checksum(Crc32Iscsi, &sector[COUNT..SET_END]) as u32;
        put_u32(&mut sector, LENGTH, crc);
        sector
    }

    /// Decodes the replica set in the `sector` of this header; `None` if the ring has all records.
    pub(crate) fn replica_set(&self, sector: &[u8]) -> Result<Option<ReplicaSet>, Damaged> {
        let Some(bytes) = sector.get(COUNT..SET_END).filter(|it| it.iter().any(|byte| *byte != 0))
        else {
            return Ok(None);
        };
        let count = get_u32(sector, COUNT) as usize;
        if get_u32(sector, LENGTH) != checksum(Crc32Iscsi, bytes) as u32
            || !(1..=MAX_REPLICAS).contains(&count)
        {
            return Err(Damaged("journal header: invalid replica set"));
        }
        let servers = (0..count).map(|index| get_u64(sector, SERVERS + 8 * index)).collect();
        Ok(Some(ReplicaSet { session: self.session.0, epoch: get_u64(sector, EPOCH), servers }))
    }

    /// Decodes `sector`; `None` if the slot was never used.
    ///
    /// # Errors
    /// If the sector is not a valid header.
    pub fn decode(sector: &[u8]) -> Result<Option<Self>, Damaged> {
        if sector.len() < LENGTH {
            return Err(Damaged("journal header: too short"));
        }
        if get_u32(sector, 0) == 0 {
            return Ok(None);
        }
        if get_u32(sector, 0) != MAGIC
            || get_u32(sector, 4) != checksum(Crc32Iscsi, &sector[8..LENGTH]) as u32
        {
            return Err(Damaged("journal header: wrong magic number or checksum"));
        }
        let header = Self {
            session: SessionId(get_u64(sector, 8)),
            ring: get_u64(sector, 16),
            tail: Lsn(get_u64(sector, 24)),
        };
        let valid = header.ring >= SECTOR
            && header.ring.is_multiple_of(SECTOR)
            && header.ring <= JOURNAL_SLOT_BYTES - PAGE;
        if valid { Ok(Some(header)) } else { Err(Damaged("journal header: invalid ring size")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_round_trip_and_bit_flips() {
        let header = JournalHeader { session: SessionId(4), ring: 8192, tail: Lsn(77) };
        let sector = header.encode();
        assert_eq!(JournalHeader::decode(&sector), Ok(Some(header)));
        assert_eq!(JournalHeader::decode(&[0; 512]), Ok(None));
        for at in 0..LENGTH {
            let mut bad = sector;
            bad[at] ^= 2;
            assert!(JournalHeader::decode(&bad).is_err(), "byte {at}");
        }
        assert!(JournalHeader::decode(&sector[..8]).is_err());
    }
}
