//! The encoding of margins, of the room for the data, and of the backfills that wait for room.

use crate::{
    ids::{ChainVersion, Group, ServerId},
    pb,
    protocol::{
        margins::Margins,
        room::{PausedBackfill, Room, RoomOfServer},
    },
};

pub(super) fn margins(x: &Margins) -> pb::Margins {
    let smaller = x.smaller.iter().map(|((group, version), bytes)| pb::ChainMargin {
        group: group.0,
        version: version.0,
        bytes: *bytes,
    });
    pb::Margins { usual: x.usual, smaller: smaller.collect() }
}

pub(super) fn from_margins(x: &pb::Margins) -> Margins {
    let smaller = x.smaller.iter().map(|x| ((Group(x.group), ChainVersion(x.version)), x.bytes));
    Margins { usual: x.usual, smaller: smaller.collect() }
}

pub(super) fn room(x: Room) -> pb::Room {
    let server = |(id, RoomOfServer { domain, capacity }): (ServerId, RoomOfServer)| {
        pb::RoomOfServer { server: id.0, domain, capacity }
    };
    let servers = x.servers.into_iter().map(server).collect();
    pb::Room { data: x.data, copies: x.copies.into(), servers }
}

pub(super) fn from_room(x: pb::Room) -> Room {
    let server = |pb::RoomOfServer { server, domain, capacity }| {
        (ServerId(server), RoomOfServer { domain, capacity })
    };
    let servers = x.servers.into_iter().map(server).collect();
    Room { data: x.data, copies: u8::try_from(x.copies).unwrap_or(u8::MAX), servers }
}

pub(super) fn paused(x: &PausedBackfill) -> pb::PausedBackfill {
    pb::PausedBackfill {
        server: x.server.0,
        free: x.free,
        margin: x.margin,
        backlog: x.backlog,
        lacks_copies: x.lacks_copies,
        draining: x.draining.iter().map(|id| id.0).collect(),
    }
}

pub(super) fn from_paused(x: pb::PausedBackfill) -> PausedBackfill {
    PausedBackfill {
        server: ServerId(x.server),
        free: x.free,
        margin: x.margin,
        backlog: x.backlog,
        lacks_copies: x.lacks_copies,
        draining: x.draining.into_iter().map(ServerId).collect(),
    }
}
