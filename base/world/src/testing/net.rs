//! A network in memory, because virtual time cannot wait for the kernel's sockets.

use std::{collections::BTreeMap, io};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::{io::DuplexStream, sync::mpsc};

use crate::{Address, Listener, Net, Stream, budget::Budget};

/// The connections that can wait for an accept.
const BACKLOG: usize = 1024;
/// The bytes that a connection buffers in each direction.
const BUFFER_BYTES: usize = 256 << 10;
const FIRST_FREE_PORT: u16 = 32_768;

#[derive(Default)]
pub(crate) struct MemoryNet {
    /// Closed listeners stay, so that no port is chosen twice.
    listeners: Mutex<BTreeMap<Address, mpsc::Sender<DuplexStream>>>,
    budget: Budget,
}

#[async_trait]
impl Net for MemoryNet {
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        let mut listeners = self.listeners.lock();
        let address = match address.port() {
            Some(0) => address.with_port(FIRST_FREE_PORT + listeners.len() as u16),
            _ => address.clone(),
        };
        if listeners.get(&address).is_some_and(|listener| !listener.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let (sender, backlog) = mpsc::channel(BACKLOG);
        listeners.insert(address.clone(), sender);
        Ok(Box::new(MemoryListener { address, backlog: backlog.into() }))
    }

    async fn connect(&self, address: &Address) -> io::Result<Box<dyn Stream>> {
        let listener = self.listeners.lock().get(address).cloned();
        let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (client, server) = tokio::io::duplex(BUFFER_BYTES);
        listener.send(server).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(client))
    }

    fn budget(&self) -> Option<&Budget> {
        Some(&self.budget)
    }
}

struct MemoryListener {
    address: Address,
    backlog: tokio::sync::Mutex<mpsc::Receiver<DuplexStream>>,
}

#[async_trait]
impl Listener for MemoryListener {
    async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        let stream = self.backlog.lock().await.recv().await;
        Ok(Box::new(stream.ok_or(io::ErrorKind::NetworkDown)?))
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}
