//! Registration with the kubelet.

use std::{
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
};

use csi::proto::registration::{RegistrationStatus, registration_client::RegistrationClient};

use super::driver::Driver;
use crate::timers::DEADLINE;

const SOCKET: &str = "registry/plumeria.csi-reg.sock";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream].as_slice(), payload].concat()
}

/// Calls `GetInfo` as the kubelet does, with the socket's path as the authority. tonic cannot send that.
fn get_info(socket: &str) -> String {
    let field =
        |start: &[u8], value: &str| [start, &[value.len() as u8], value.as_bytes()].concat();
    let headers = [
        b"\x83\x86".to_vec(),
        field(b"\x44", "/pluginregistration.Registration/GetInfo"),
        field(b"\x41", &socket.replace('/', "%2F")),
        field(b"\x5f", "application/grpc"),
    ];
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let request = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(SETTINGS, 0, 0, &[]),
        frame(HEADERS, 4, 1, &headers.concat()),
        frame(DATA, 1, 1, &[0; 5]),
    ];
    stream.write_all(&request.concat()).unwrap();
    loop {
        let mut header = [0_u8; 9];
        stream.read_exact(&mut header).unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
        stream.read_exact(&mut payload).unwrap();
        assert_ne!(header[3], RESET, "the request was refused");
        if header[3] == DATA {
            return String::from_utf8_lossy(&payload).into_owned();
        }
    }
}

#[test]
fn kubelet_finds_the_driver_and_can_refuse_it() {
    let mut driver = Driver::new(&[]);
    let info = get_info(&driver.cluster.text(SOCKET));
    for part in ["CSIPlugin", "plumeria.csi", driver.cluster.text("node.sock").as_str(), "1.0.0"] {
        assert!(info.contains(part), "{info:?} lacks {part}");
    }
    let mut client = RegistrationClient::new(driver.channel(SOCKET));
    let refusal = RegistrationStatus { plugin_registered: false, error: "too old".to_owned() };
    // The driver may exit before it replies.
    let _ = driver.wait(client.notify_registration_status(refusal));
    assert_eq!(driver.cluster.launcher.wait_for_exit("node", DEADLINE).unwrap().code(), Some(1));
    assert!(driver.cluster.launcher.log("node").contains("refused the driver: too old"));
    assert!(!driver.cluster.path(SOCKET).exists());
}
