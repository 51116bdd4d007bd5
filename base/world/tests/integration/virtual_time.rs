//! Virtual time depends on the work that is done, and not on how long it takes.
#![expect(clippy::disallowed_methods, reason = "a thread stalls in real time")]

use std::{io::ErrorKind, sync::mpsc, time::Duration};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use world::testing::{DEADLINE, sleep, test_world, timeout, virtual_time};

const MILLISECOND: Duration = Duration::from_millis(1);

#[virtual_time(threads)]
#[test]
async fn time_waits_for_a_busy_thread() {
    let stall = || std::thread::sleep(50 * MILLISECOND);
    assert!(timeout(MILLISECOND, test_world().blocking(stall)).await.is_ok());
}

#[virtual_time(threads)]
#[test]
async fn time_waits_for_threads_that_wake_each_other() {
    let world = test_world();
    let (sender, receiver) = mpsc::sync_channel(0);
    let send = world.blocking(move || (0..5000).all(|number| sender.send(number).is_ok()));
    let receive = world.blocking(move || receiver.iter().count());
    let both = futures_util::future::join(send, receive);
    assert_eq!(timeout(MILLISECOND, both).await, Ok((true, 5000)));
}

#[virtual_time(threads)]
#[test]
async fn time_passes_for_an_idle_thread() {
    let sleeps = [sleep(DEADLINE), sleep(2 * DEADLINE)];
    let runtime = tokio::runtime::Handle::current();
    test_world().blocking(move || sleeps.map(|sleep| runtime.block_on(sleep))).await;
}

#[virtual_time]
#[test]
async fn timer_interrupts_a_busy_task() {
    let busy = async {
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
    };
    assert!(timeout(MILLISECOND, busy).await.is_err());
}

#[virtual_time]
#[test]
async fn address_belongs_to_its_listener_until_that_closes() {
    let net = test_world().net;
    let listener = net.listen(&"127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.address();
    assert_eq!(net.listen(&address).await.err().unwrap().kind(), ErrorKind::AddrInUse);
    net.connect(&address).await.unwrap().write_u8(7).await.unwrap();
    assert_eq!(listener.accept().await.unwrap().read_u8().await.unwrap(), 7);
    drop(listener);
    assert_eq!(net.connect(&address).await.err().unwrap().kind(), ErrorKind::ConnectionRefused);
    net.listen(&address).await.unwrap();
}
