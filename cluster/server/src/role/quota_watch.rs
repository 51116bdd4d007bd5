//! Keeps the record of the quotas that are nearly used up, while this coordinator leads.

use std::{sync::Arc, time::Duration};

use client::VolumeRef;
use monitor::quota_rpc::QuotaReader as _;
use nodes::{EventRecord, EventRing};
use world::{World, background};

use super::quota_reader::Reader;
use crate::admin::filling_quotas::FillingQuotas;

const MIN_PAUSE: Duration = Duration::from_secs(30);
/// With many volumes, the pause is this multiple of the time that reading them took.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(900);

pub(super) struct QuotaWatch {
    pub(super) world: World,
    pub(super) reader: Arc<Reader>,
    pub(super) ring: EventRing,
    pub(super) locks: Arc<lockservice::Server>,
}

impl QuotaWatch {
    pub(super) async fn run(self) {
        let mut pause = MIN_PAUSE;
        loop {
            self.world.clock.sleep(pause).await;
            let began = self.world.clock.now();
            if self.locks.leading_term().is_some() {
                background::record(&self.update().await);
            }
            let work = self.world.clock.now().since(began);
            pause = work.saturating_mul(PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
        }
    }

    async fn update(&self) -> Result<(), String> {
        let (mut volumes, mut result) = (Vec::new(), Ok(()));
        let catalog = self.reader.catalog().await.map_err(|failure| format!("{failure:#}"))?;
        for volume in VolumeRef::all(&catalog) {
            if volume.size.is_none() {
                let read = self.reader.quotas(&volume.name).await;
                result = result.and(read.as_ref().map(drop).map_err(Clone::clone));
                volumes.push((volume.name, read.ok()));
            }
        }
        let stored = async {
            let old: FillingQuotas =
                self.ring.record(EventRecord::Quotas).await?.unwrap_or_default();
            let new = old.after(&volumes, self.world.clock.wall().seconds);
            if new == old {
                return Ok(());
            }
            let writer = self.ring.writer().await?;
            let written = writer.update(EventRecord::Quotas, |_| new.clone()).await;
            writer.close().await;
            written.map(drop)
        };
        stored.await.map_err(|error: nodes::Error| error.to_string()).and(result)
    }
}
