//! Finds ports for servers.

use std::{
    io,
    net::{Ipv4Addr, TcpListener},
};

/// Returns different ports that are free on `address` now. A caller that runs beside others needs
/// a loopback address of its own, so that the ports stay free.
pub fn free_ports<const COUNT: usize>(address: Ipv4Addr) -> io::Result<[u16; COUNT]> {
    let mut ports = [0; COUNT];
    let mut listeners = Vec::new();
    for port in &mut ports {
        let listener = TcpListener::bind((address, 0))?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}
