//! An HTTP server on loopback that follows a script.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpSocket, TcpStream},
};
use world::{Task, World};

/// The number of parts in which a slow body is read or written.
const STEPS: u32 = 50;

/// What the server does with one request.
#[derive(Clone, Default)]
pub(super) struct Act {
    /// Without an answer, the server closes the connection.
    answer: Option<(u16, String)>,
    reading: Duration,
    thinking: Duration,
    writing: Duration,
}

impl Act {
    pub(super) fn answer(status: u16, body: &str) -> Self {
        Self { answer: Some((status, body.to_owned())), ..Self::default() }
    }

    pub(super) fn hang_up() -> Self {
        Self::default()
    }

    pub(super) fn stall() -> Self {
        Self::hang_up().after(Duration::from_secs(10_000))
    }

    pub(super) fn reading_for(self, reading: Duration) -> Self {
        Self { reading, ..self }
    }

    pub(super) fn after(self, thinking: Duration) -> Self {
        Self { thinking, ..self }
    }

    pub(super) fn writing_for(self, writing: Duration) -> Self {
        Self { writing, ..self }
    }
}

pub(super) struct Server {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<String>>>,
    _task: Task,
}

impl Server {
    /// Each connection gets the next act. After the last one, the port is closed.
    pub(super) async fn start(world: &World, acts: Vec<Act>) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        // The client sees no progress while the server reads what the kernel has buffered.
        socket.set_recv_buffer_size(256 << 10).unwrap();
        // No other process uses this address, so none can take over the closed port.
        let own_address = Ipv4Addr::from_bits(0x7fc0_0000 | std::process::id());
        socket.bind((own_address, 0).into()).unwrap();
        let listener = socket.listen(128).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let (own_world, seen) = (world.clone(), Arc::clone(&requests));
        let task = world.spawn("S3 server", async move {
            let listener = &listener;
            let accept = |act| async move { (act, listener.accept().await.unwrap().0) };
            let (world, seen) = (&own_world, &seen);
            // The client may hang up.
            let run = |(act, stream)| async move { drop(perform(world, act, stream, seen).await) };
            stream::iter(acts).then(accept).for_each_concurrent(None, run).await;
        });
        Self { url, requests, _task: task }
    }

    /// The request line and the headers of each request, in lower case.
    pub(super) fn requests(&self) -> Vec<String> {
        self.requests.lock().clone()
    }
}

async fn perform(
    world: &World,
    act: Act,
    stream: TcpStream,
    seen: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    head.make_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    seen.lock().push(head);
    let step = |length: usize| length.div_ceil(STEPS as usize).max(1);
    let length = length.unwrap_or(0);
    for part in vec![0; length].chunks_mut(step(length)) {
        world.clock.sleep(act.reading / STEPS).await;
        stream.read_exact(part).await?;
    }
    world.clock.sleep(act.thinking).await;
    let Some((status, body)) = act.answer else { return Ok(()) };
    let head = format!(
        "HTTP/1.1 {status} Trial\r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    for part in body.as_bytes().chunks(step(body.len())) {
        stream.write_all(part).await?;
        world.clock.sleep(act.writing / STEPS).await;
    }
    Ok(())
}
