//! The requests that a block server sends to the volume map.

use std::sync::Arc;

use async_trait::async_trait;
use world::Time;

use super::{MapClient, ReplyTime, position};
use crate::{
    ids::{Incarnation, ServerId},
    map::api::MapError,
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::Claim,
        link::{Answer, Call, Checked, LinkError, MapLink, Notice, Verdict},
        settings::Rates,
    },
};

fn link_error(error: MapError) -> LinkError {
    match error {
        MapError::Superseded(server) => LinkError::Superseded(server),
        MapError::Expired(server) => LinkError::Expired(server),
        MapError::Refused(text) => LinkError::Refused(text),
        other => LinkError::Unreachable(other.to_string()),
    }
}

#[async_trait]
impl MapLink for MapClient {
    async fn check_disk(
        &self,
        report: DiskReport,
        deadline: Time,
    ) -> Result<DiskVerdict, LinkError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| {
            let report = report.clone();
            async move { peer.check_disk(report, limit).await }
        })
        .await
        .map_err(link_error)
    }

    async fn confirm_fences(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), LinkError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.confirm(server, incarnation, fences, limit).await
        })
        .await
        .map_err(link_error)
    }

    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, LinkError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.notify(sender, notice, limit).await
        })
        .await
        .map_err(link_error)
    }

    async fn report_usage(
        &self,
        sender: (ServerId, Incarnation),
        stored: u64,
        deadline: Time,
    ) -> Result<Rates, LinkError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.report_usage(sender, stored, limit).await
        })
        .await
        .map_err(link_error)
    }

    async fn checked(
        &self,
        claim: Claim,
        call: Call,
        deadline: Time,
    ) -> Result<Checked, LinkError> {
        let reply_time =
            if matches!(call, Call::News(..)) { ReplyTime::LongPoll } else { ReplyTime::Immediate };
        let checked = self.call_leader(deadline, reply_time, |peer, limit| {
            let (claim, call) = (claim.clone(), call.clone());
            async move { peer.checked(claim, call, limit).await }
        });
        let checked = checked.await.map_err(link_error)?;
        if matches!(checked.answer, Answer::WrongMap(_)) {
            // Coordinators from before a disaster recovery may have elected a leader of their own.
            let peers = Arc::clone(&self.peers.borrow());
            self.leader.send_modify(|leader| {
                let next = position(&peers, *leader).and_then(|index| peers.get(index + 1));
                *leader = next.or(peers.first()).map(|(node, _)| *node);
            });
        }
        Ok(checked)
    }
}
