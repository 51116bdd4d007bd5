//! Serves the probes and the detours of other nodes.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use world::{Stream, World};

use super::{
    paths::Paths,
    protocol::{self, PROBE_BYTES},
};
use crate::timing::{PROBE_ANSWER_TIMEOUT, RELAY_CONNECT_TIMEOUT};

const COPY_BUFFER_BYTES: usize = 128 << 10;

pub(super) async fn answer_probe(world: &World, mut client: Box<dyn Stream>) -> io::Result<()> {
    let echo = async {
        let mut bytes = vec![0; PROBE_BYTES];
        client.read_exact(&mut bytes).await?;
        client.write_all(&bytes).await?;
        client.flush().await
    };
    world.until(world.clock.now() + PROBE_ANSWER_TIMEOUT, echo).await.map_err(io::Error::other)?
}

/// Connects `client` with the server that it names, until either closes.
pub(super) async fn relay(
    world: &World,
    paths: &Paths,
    mut client: Box<dyn Stream>,
) -> io::Result<()> {
    let connect = async {
        let target = protocol::read_address(&mut client).await?;
        // Otherwise a node could reach any address from this machine.
        if !paths.is_server(&target) {
            return Err(io::Error::other("the relay knows no server at this address"));
        }
        world.net.connect(&target).await
    };
    let connected = world.until(world.clock.now() + RELAY_CONNECT_TIMEOUT, connect).await;
    let mut server = match connected.map_err(io::Error::other).flatten() {
        Ok(server) => server,
        Err(error) => return protocol::write_result(&mut client, Err(&error.to_string())).await,
    };
    protocol::write_result(&mut client, Ok(())).await?;
    let size = COPY_BUFFER_BYTES;
    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, size, size).await.map(drop)
}
