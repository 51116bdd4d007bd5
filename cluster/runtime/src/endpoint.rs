//! Chooses the address on which a server listens, and the one that it advertises to the cluster.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use client::{
    config::{self, Peer},
    failure::{Failure, Kind, OrFail as _, Outcome},
    identity,
};
use world::{Address, World};

/// The addresses of one server.
pub struct Endpoint {
    /// The address to bind.
    pub listen: Address,
    /// Never a wildcard. Port 0 stands for the port that the listener gets.
    pub advertise: Address,
}

impl Endpoint {
    /// The addresses of a coordinator.
    pub async fn of_coordinator(config: &config::Coordinator) -> Outcome<Self> {
        let (node, peers) = (config.node, &config.client.coordinators);
        let keys = (config.listen.as_ref(), config.advertise.as_ref());
        let missing = || {
            Failure::usage(format!(
                "coordinator {node} is not listed in client.coordinators of its configuration: \
                 list it, or set `listen`"
            ))
        };
        let (listen, advertise) = with_defaults(keys, listed(peers, node)).ok_or_else(missing)?;
        if listen.port() == Some(0) || advertise.port() == Some(0) {
            return Err(Failure::usage(format!("coordinator {node} needs a fixed port, not 0")));
        }
        let others = peers.iter().filter(|peer| peer.node != node);
        Self::new(listen, advertise, keys.1.is_some(), others).await
    }

    /// The addresses of a block server.
    pub async fn of_block_server(config: &config::Block) -> Outcome<Self> {
        let advertise = config.advertise.as_ref().unwrap_or(&config.listen);
        let coordinators = config.client.coordinators.iter();
        Self::new(&config.listen, advertise, config.advertise.is_some(), coordinators).await
    }

    /// The addresses of a worker.
    pub async fn of_worker(config: &config::Worker) -> Outcome<Self> {
        let keys = (config.listen.as_ref(), config.advertise.as_ref());
        let missing = || {
            Failure::usage(format!(
                "worker {} is not listed in client.workers of its configuration: set `listen`",
                config.node
            ))
        };
        let listed = listed(&config.client.workers, config.node);
        let (listen, advertise) = with_defaults(keys, listed).ok_or_else(missing)?;
        Self::new(listen, advertise, keys.1.is_some(), config.client.coordinators.iter()).await
    }

    /// Replaces a wildcard in `advertise`, unless the operator wrote that key (`is_explicit`).
    async fn new(
        listen: &Address,
        advertise: &Address,
        is_explicit: bool,
        coordinators: impl Iterator<Item = &Peer>,
    ) -> Outcome<Self> {
        let advertise = match advertise {
            wildcard if wildcard.is_wildcard() && is_explicit => {
                return Err(Failure::usage(format!(
                    "advertise = \"{wildcard}\" is invalid: other machines cannot connect to a \
                     wildcard; give a host name or an address of this machine"
                )));
            }
            Address::Tcp(socket) if advertise.is_wildcard() => {
                let targets = coordinators.map(|peer| peer.address.clone()).collect();
                Address::Tcp(SocketAddr::new(own_ip(*socket, targets).await, socket.port()))
            }
            other => other.clone(),
        };
        Ok(Self { listen: listen.clone(), advertise })
    }

    /// Refuses a listener that other machines can reach, unless it requires TLS or is `exposed`.
    pub fn check_exposure(&self, world: &World, role: &str, exposed: bool) -> Outcome {
        wire::check_exposure(&self.listen, exposed || wire::tls::is_required(world))
            .or_fail(Kind::Usage, || format!("invalid {role} address"))
    }

    /// The address to advertise for a listener that was bound to `bound`.
    pub fn advertised(&self, bound: &Address) -> Address {
        match (self.advertise.port(), bound.port()) {
            (Some(0), Some(port)) => self.advertise.with_port(port),
            _ => self.advertise.clone(),
        }
    }
}

fn listed(peers: &[Peer], node: u64) -> Option<&Address> {
    peers.iter().find(|peer| peer.node == node).map(|peer| &peer.address)
}

/// The keys `listen` and `advertise`. Each defaults to the server's entry in the `[client]` table,
/// and then to the other key.
fn with_defaults<'a>(
    (listen, advertise): (Option<&'a Address>, Option<&'a Address>),
    listed: Option<&'a Address>,
) -> Option<(&'a Address, &'a Address)> {
    Some((listen.or(listed).or(advertise)?, advertise.or(listed).or(listen)?))
}

/// The IP address at which others reach a listener on `wildcard`: the source address of the route
/// to a coordinator, or else an address of this machine's name, or else loopback.
async fn own_ip(wildcard: SocketAddr, mut targets: Vec<Address>) -> IpAddr {
    let host = identity::host_name();
    targets.push(Address::Name { host, port: 1 });
    for target in &targets {
        let sockets = world::resolve(target).await.unwrap_or_default();
        // A listener on `[::]` also accepts IPv4, but not the other way round.
        let usable = sockets.into_iter().filter(|socket| wildcard.is_ipv6() || socket.is_ipv4());
        if let Some(ip) = usable.filter_map(source_ip).find(|ip| !ip.is_loopback()) {
            tracing::info!(%ip, "listening on all addresses and advertising this one");
            return ip;
        }
    }
    tracing::warn!(
        "advertising a loopback address, because no coordinator is on another machine and this \
         machine's name has no other address; set `advertise` if other machines must connect"
    );
    if wildcard.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
}

/// The source address that the kernel chooses for `target`. Connecting a UDP socket sends nothing.
pub fn source_ip(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
