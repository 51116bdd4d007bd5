//! Sends messages, and descriptors with them, over a Unix socket.
//!
//! A frame is two lengths of four bytes each, little-endian, then a message as JSON, then a payload.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    time::Duration,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::{io::Interest, net::UnixStream};
use world::World;

use super::message::Message;

const MAX_MESSAGE_BYTES: usize = 64 << 10;
const MAX_PAYLOAD_BYTES: usize = 1 << 30;
/// The limit on sending a message that needs no answer.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// One end of a connection. It is unusable after a call was cancelled.
pub(crate) struct Channel(UnixStream);

/// A message and what came with it.
pub(crate) struct Frame {
    pub(crate) message: Message,
    pub(crate) payload: Vec<u8>,
    pub(crate) descriptor: Option<OwnedFd>,
}

impl From<UnixStream> for Channel {
    fn from(stream: UnixStream) -> Self {
        Self(stream)
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Channel {
    pub(crate) fn from_descriptor(socket: OwnedFd) -> io::Result<Self> {
        let stream = std::os::unix::net::UnixStream::from(socket);
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream).map(Self)
    }

    pub(crate) fn pair() -> io::Result<(Self, Self)> {
        UnixStream::pair().map(|(one, other)| (Self(one), Self(other)))
    }

    /// The user of the other process.
    pub(crate) fn peer_user(&self) -> io::Result<u32> {
        Ok(self.0.peer_cred()?.uid())
    }

    /// The other process, if it is visible in this PID namespace.
    pub(crate) fn peer_process(&self) -> Option<u32> {
        self.0.peer_cred().ok()?.pid()?.try_into().ok().filter(|pid| *pid != 0)
    }

    pub(crate) async fn send(&self, message: &Message) -> io::Result<()> {
        self.send_with(message, &[], None).await
    }

    /// Sends a message to a process that may be gone or stopped.
    pub(crate) async fn notify(&self, world: &World, message: &Message) {
        let sent = world.until(world.clock.now() + NOTICE_TIMEOUT, self.send(message)).await;
        if !matches!(sent, Ok(Ok(()))) {
            tracing::debug!(?message, ?sent, "the message has no receiver");
        }
    }

    pub(crate) async fn send_with(
        &self,
        message: &Message,
        payload: &[u8],
        descriptor: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let json = serde_json::to_vec(message)?;
        check_lengths(json.len(), payload.len())?;
        let lengths = [json.len(), payload.len()].map(|length| (length as u32).to_le_bytes());
        self.write_all(&[lengths.as_flattened(), &json].concat(), descriptor).await?;
        self.write_all(payload, None).await
    }

    /// Fails with [`io::ErrorKind::UnexpectedEof`] once the other end is closed.
    pub(crate) async fn receive(&self) -> io::Result<Frame> {
        let (mut lengths, mut descriptor) = ([[0; 4]; 2], None);
        self.read_exact(lengths.as_flattened_mut(), &mut descriptor).await?;
        let [json, payload] = lengths.map(|bytes| u32::from_le_bytes(bytes) as usize);
        check_lengths(json, payload)?;
        let (mut json, mut payload) = (vec![0; json], vec![0; payload]);
        self.read_exact(&mut json, &mut descriptor).await?;
        self.read_exact(&mut payload, &mut descriptor).await?;
        let message = serde_json::from_slice(&json)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(Frame { message, payload, descriptor })
    }

    async fn write_all(
        &self,
        mut bytes: &[u8],
        mut descriptor: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        while !bytes.is_empty() {
            let send = || {
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                if descriptor.is_some() {
                    control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
                }
                Ok(sendmsg(&self.0, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
            };
            let sent = self.0.async_io(Interest::WRITABLE, send).await?;
            (bytes, descriptor) = (&bytes[sent..], None);
        }
        Ok(())
    }

    async fn read_exact(
        &self,
        bytes: &mut [u8],
        descriptor: &mut Option<OwnedFd>,
    ) -> io::Result<()> {
        let mut filled = 0;
        while filled < bytes.len() {
            let receive = || {
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
                let mut control = RecvAncillaryBuffer::new(&mut space);
                let buffers = &mut [IoSliceMut::new(&mut bytes[filled..])];
                let received = recvmsg(&self.0, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
                for message in control.drain() {
                    if let RecvAncillaryMessage::ScmRights(mut descriptors) = message {
                        *descriptor = descriptors.next();
                    }
                }
                Ok(received.bytes)
            };
            match self.0.async_io(Interest::READABLE, receive).await? {
                0 => {
                    let closed = "the other process has closed the connection";
                    return Err(io::Error::new(io::ErrorKind::UnexpectedEof, closed));
                }
                count => filled += count,
            }
        }
        Ok(())
    }
}

fn check_lengths(message: usize, payload: usize) -> io::Result<()> {
    if message > MAX_MESSAGE_BYTES || payload > MAX_PAYLOAD_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a message is too long"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[tokio::test]
    async fn descriptor_arrives_with_a_large_payload() {
        let ((sender, receiver), (mut pipe, end)) = (Channel::pair().unwrap(), io::pipe().unwrap());
        let payload: Vec<u8> = (0..3_000_000_u32).map(|number| number as u8).collect();
        let send = sender.send_with(&Message::State, &payload, Some(end.as_fd()));
        let (sent, frame) = futures_util::future::join(send, receiver.receive()).await;
        let (frame, ()) = (frame.unwrap(), sent.unwrap());
        assert!(frame.message == Message::State && frame.payload == payload);
        std::fs::File::from(frame.descriptor.unwrap()).write_all(b"x").unwrap();
        pipe.read_exact(&mut [0]).unwrap();
    }

    #[tokio::test]
    async fn invalid_frames_are_errors() {
        let frames: [&[u8]; 4] =
            [b"", b"\x02\0\0\0\0\0\0\0{", b"\x02\0\0\0\0\0\0\0{}", b"GET / HTTP/1.1\r\n"];
        for frame in frames {
            let (sender, receiver) = Channel::pair().unwrap();
            sender.write_all(frame, None).await.unwrap();
            drop(sender);
            assert!(receiver.receive().await.is_err(), "{frame:?}");
        }
    }
}
