//! Clients that stop in the middle of a transfer, or between two.

use std::{io::ErrorKind, time::Duration};

use world::testing::{sleep, test_world, virtual_time};

use super::*;

/// Runs `test` on a new connection. Returns the error that ends it, and after how many seconds.
async fn serve(test: impl AsyncFnOnce(&mut Client)) -> (ErrorKind, u64) {
    let (world, disk) = (test_world(), MemoryDisk::new());
    let device = Device::new(&world, disk.open(Fence(1)), ("disk", SIZE), Access::ReadWrite);
    let ((near, far), started) = (tokio::io::duplex(4096), world.clock.now());
    let server = async {
        let error = Server { device: &device }.connection(Box::new(far)).await.unwrap_err();
        (error.kind(), world.clock.now().since(started).as_secs())
    };
    let (end, ()) = tokio::join!(server, async { test(&mut Client(near)).await });
    assert_eq!(disk.used(), 0);
    end
}

async fn select_export(client: &mut Client) {
    client.0.read_exact(&mut [0; 18]).await.unwrap();
    client.0.write_u32(3).await.unwrap();
    client.0.write_all(&encode_option(1, b"disk")).await.unwrap();
    client.0.read_exact(&mut [0; 10]).await.unwrap();
}

#[virtual_time]
#[test]
async fn unfinished_handshake_or_write_ends_the_connection_after_a_minute() {
    let silent = async |_: &mut Client| sleep(Duration::from_secs(100)).await;
    assert_eq!(serve(silent).await, (ErrorKind::TimedOut, 60));
    let half_write = async |client: &mut Client| {
        select_export(client).await;
        client.0.write_all(&encode_request(WRITE, 0, 8192)).await.unwrap();
        client.0.write_all(&[1; 4096]).await.unwrap();
        sleep(Duration::from_secs(100)).await;
    };
    assert_eq!(serve(half_write).await, (ErrorKind::TimedOut, 60));
}

#[virtual_time]
#[test]
async fn idle_connection_stays_but_an_unread_reply_is_cut_off() {
    serve(async |client| {
        select_export(client).await;
        sleep(Duration::from_secs(600)).await;
        assert_eq!(client.runs(0, 65_536).await, [(0, 65_536)]);
        client.0.write_all(&encode_request(READ, 0, 65_536)).await.unwrap();
        sleep(Duration::from_secs(61)).await;
        let reply = client.0.read_exact(&mut vec![0; 65_536]).await;
        assert_eq!(reply.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    })
    .await;
}
