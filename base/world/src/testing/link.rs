//! A network link with a limited rate, which all connections of a machine share.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::{Address, Listener, Net, Stream, Time, World, budget::Budget};

/// Connections take turns in segments of this size.
const SEGMENT_BYTES: usize = 4 << 10;
/// The bytes that the machine buffers for each direction of a connection.
const BUFFER_BYTES: usize = 64 << 10;
const UP: usize = 0;
const DOWN: usize = 1;

/// What has crossed a [`Link`].
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkTraffic {
    /// The bytes from the machine, and those to it.
    pub bytes: [u64; 2],
    /// The connections that the machine has opened.
    pub connections: u64,
}

/// The link of one machine. Clones share it.
#[derive(Clone)]
pub struct Link {
    world: World,
    state: Arc<Mutex<State>>,
}

struct State {
    bytes_per_second: u32,
    /// When each direction has sent the segments in its queue.
    free_at: [Time; 2],
    traffic: LinkTraffic,
}

impl Link {
    /// A link to the network of `world`, with this rate in each direction.
    #[must_use]
    pub fn new(world: &World, bytes_per_second: u32) -> Self {
        let (free_at, traffic) = Default::default();
        let state = State { bytes_per_second, free_at, traffic };
        Self { world: world.clone(), state: Arc::new(Mutex::new(state)) }
    }

    /// Changes the rate.
    pub fn set_rate(&self, bytes_per_second: u32) {
        self.state.lock().bytes_per_second = bytes_per_second;
    }

    /// The traffic since the last call.
    #[must_use]
    pub fn take_traffic(&self) -> LinkTraffic {
        std::mem::take(&mut self.state.lock().traffic)
    }

    /// The world of a new process, whose outgoing connections cross this link.
    #[must_use]
    pub fn process(&self) -> World {
        World { net: Arc::new(LinkedNet(self.clone(), Budget::default())), ..self.world.clone() }
    }

    /// Leads `stream` across this link.
    #[must_use]
    pub fn carry(&self, stream: Box<dyn Stream>) -> Box<dyn Stream> {
        self.state.lock().traffic.connections += 1;
        let (own, near) = tokio::io::duplex(BUFFER_BYTES);
        let (near, far) = (tokio::io::split(near), tokio::io::split(stream));
        let link = self.clone();
        self.world.spawn("link", async move {
            // An error closes both directions, as a reset does.
            let _ = tokio::try_join!(link.copy(near.0, far.1, UP), link.copy(far.0, near.1, DOWN));
        });
        Box::new(own)
    }

    async fn copy(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        direction: usize,
    ) -> io::Result<()> {
        let mut segment = vec![0; SEGMENT_BYTES];
        loop {
            let length = from.read(&mut segment).await?;
            if length == 0 {
                return to.shutdown().await;
            }
            self.world.clock.sleep_until(self.enqueue(direction, length as u64)).await;
            to.write_all(&segment[..length]).await?;
        }
    }

    /// Returns when the bytes will have crossed.
    fn enqueue(&self, direction: usize, bytes: u64) -> Time {
        let state = &mut *self.state.lock();
        let start = state.free_at[direction].max(self.world.clock.now());
        state.free_at[direction] = start + Duration::from_secs(bytes) / state.bytes_per_second;
        state.traffic.bytes[direction] += bytes;
        state.free_at[direction]
    }
}

struct LinkedNet(Link, Budget);

#[async_trait]
impl Net for LinkedNet {
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        self.0.world.net.listen(address).await
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        Ok(self.0.carry(self.0.world.net.connect(address).await?))
    }

    fn budget(&self) -> Option<&Budget> {
        Some(&self.1)
    }
}
