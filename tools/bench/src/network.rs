//! The hosts on which servers and mounts run: this machine's loopback, or network namespaces.
//!
//! A namespace has no name and no link to the machine's network. It ends with its last process.

mod delay;

use std::{
    ffi::OsStr,
    fs,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpListener, TcpStream},
    os::fd::AsFd as _,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow, ensure};
use launcher::{Process, retry};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use self::delay::Router;
use crate::measure::median;

/// Three server hosts and two client hosts.
const HOSTS: u8 = 5;
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of exchanges in one measurement of the round trip.
const PINGS: usize = 200;
/// The largest relative error of the measured round trip.
const MAX_ROUND_TRIP_ERROR: f64 = 0.1;
const MAX_CALIBRATIONS: usize = 8;

/// Polls until `is_ready` returns true.
pub(crate) fn wait_for(what: &str, mut is_ready: impl FnMut() -> Result<bool>) -> Result<()> {
    let attempt = || match is_ready() {
        Ok(false) => Err(format!("still waiting for {what}")),
        result => Ok(result.map(drop)),
    };
    retry(START_TIMEOUT, attempt)?
}

/// An address, and the network namespace that has it.
#[derive(Clone, Copy)]
pub(crate) struct Host {
    pub(crate) address: Ipv4Addr,
    /// A process in the namespace; `None` for the namespace of this process.
    member: Option<u32>,
}

impl Host {
    /// A command that runs on this host.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let Some(member) = self.member else { return Command::new(program) };
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{member}/ns/net")).arg(program);
        command
    }

    /// The program and the arguments of `command`, on this host.
    pub(crate) fn wrap(&self, command: &Command) -> Command {
        let mut wrapped = self.command(command.get_program());
        wrapped.args(command.get_args());
        wrapped
    }

    /// Runs `work` on this host. The sockets and devices that it opens stay in the namespace.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let run = || {
            if let Some(member) = self.member {
                let namespace = fs::File::open(format!("/proc/{member}/ns/net"))?;
                move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            }
            work()
        };
        thread::scope(|scope| scope.spawn(run).join()).map_err(|_| anyhow!("a thread panicked"))?
    }

    /// Limits each of `ports` to `rate` bytes per second in each direction.
    pub(crate) fn limit_ports(&self, ports: &[u16], rate: u64) -> Result<()> {
        ensure!(self.member.is_some(), "only a private network can be limited");
        self.run("tc", "qdisc add dev lo root handle 1: htb")?;
        let flows = ports.iter().flat_map(|port| [("sport", port), ("dport", port)]);
        for ((field, port), class) in flows.zip(1..) {
            let limit = format!("htb rate {rate}bps burst 256k cburst 256k quantum 65536");
            self.run("tc", &format!("class add dev lo parent 1: classid 1:{class} {limit}"))?;
            let filter = format!("u32 match ip {field} {port} 0xffff flowid 1:{class}");
            self.run("tc", &format!("filter add dev lo parent 1: protocol ip {filter}"))?;
        }
        Ok(())
    }

    fn ip(&self, arguments: &str) -> Result<()> {
        self.run("ip", arguments)
    }

    fn run(&self, program: &str, arguments: &str) -> Result<()> {
        let output = self.command(program).args(arguments.split(' ')).output();
        let output = output.with_context(|| format!("start {program}"))?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{program} {arguments}: {}", message.trim());
        Ok(())
    }
}

/// Three hosts for servers and two for mounts.
pub(crate) struct Network {
    hosts: Vec<Host>,
    router: Option<Router>,
    /// One idle process per namespace.
    members: Vec<Process>,
}

impl Network {
    /// All hosts are 127.0.0.1.
    pub(crate) fn loopback() -> Self {
        let hosts = vec![Host { address: Ipv4Addr::LOCALHOST, member: None }; HOSTS.into()];
        Self { hosts, router: None, members: Vec::new() }
    }

    /// All hosts are private addresses on the loopback device of one new namespace.
    pub(crate) fn private_loopback() -> Result<Self> {
        let mut network = Self { hosts: Vec::new(), router: None, members: Vec::new() };
        let member = Some(network.add_namespace()?);
        for address in addresses() {
            let host = Host { address, member };
            host.ip("link set lo up")?;
            host.ip(&format!("address add {address}/32 dev lo"))?;
            network.hosts.push(host);
        }
        Ok(network)
    }

    /// Each host has its own namespace, and any two are `round_trip` apart.
    pub(crate) fn delayed(round_trip: Duration) -> Result<Self> {
        let mut network = Self { hosts: Vec::new(), router: None, members: Vec::new() };
        let mut ports = Vec::new();
        for address in addresses() {
            let host = Host { address, member: Some(network.add_namespace()?) };
            ports.push((address, host.enter(delay::open_device)?));
            host.ip("link set lo up")?;
            host.ip(&format!("address add {address}/24 dev {}", delay::DEVICE))?;
            host.ip(&format!("link set {} mtu {} txqueuelen 10000 up", delay::DEVICE, delay::MTU))?;
            network.hosts.push(host);
        }
        let router = Router::start(ports);
        network.calibrate(&router, round_trip)?;
        network.router = Some(router);
        Ok(network)
    }

    pub(crate) fn servers(&self) -> [Host; 3] {
        [self.hosts[0], self.hosts[1], self.hosts[2]]
    }

    pub(crate) fn clients(&self) -> [Host; 2] {
        [self.hosts[3], self.hosts[4]]
    }

    /// Creates a namespace, and returns the id of a process in it.
    fn add_namespace(&mut self) -> Result<u32> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sleep", "infinity"]);
        let mut member = Process::spawn(&mut unshare)?;
        let (pid, own) = (member.id(), fs::read_link("/proc/self/ns/net")?);
        wait_for("a network namespace", || {
            ensure!(member.try_wait()?.is_none(), "cannot create a namespace: run as root");
            Ok(fs::read_link(format!("/proc/{pid}/ns/net")).is_ok_and(|other| other != own))
        })?;
        self.members.push(member);
        Ok(pid)
    }

    /// Shortens the router's delay by the time that forwarding itself takes.
    fn calibrate(&self, router: &Router, wanted: Duration) -> Result<()> {
        let (mut delay, mut error) = (wanted / 2, 0.0);
        for _ in 0..MAX_CALIBRATIONS {
            router.set_delay(delay);
            let measured = self.measure_round_trip()?;
            error = (measured.as_secs_f64() / wanted.as_secs_f64() - 1.0).abs();
            if error < MAX_ROUND_TRIP_ERROR / 4.0 {
                break;
            }
            delay = (delay + wanted / 2).saturating_sub(measured / 2);
        }
        ensure!(
            error < MAX_ROUND_TRIP_ERROR,
            "the round trip differs from {wanted:?} by {:.0}%: use an idle machine or a longer one",
            error * 100.0
        );
        Ok(())
    }

    /// The median time to exchange one byte over TCP between a client host and a server host.
    pub(crate) fn measure_round_trip(&self) -> Result<Duration> {
        let (server, client) = (self.servers()[0], self.clients()[0]);
        let listener = server.enter(|| Ok(TcpListener::bind((server.address, 0))?))?;
        let address = listener.local_addr()?;
        let near = client.enter(|| Ok(TcpStream::connect_timeout(&address, START_TIMEOUT)?))?;
        let far = listener.accept()?.0;
        for stream in [&near, &far] {
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(START_TIMEOUT))?;
        }
        let ping = |_| {
            let started = Instant::now();
            for (mut sender, mut receiver) in [(&near, &far), (&far, &near)] {
                sender.write_all(&[0])?;
                receiver.read_exact(&mut [0])?;
            }
            Ok(started.elapsed())
        };
        Ok(median((0..PINGS).map(ping).collect::<Result<_>>()?))
    }
}

fn addresses() -> impl Iterator<Item = Ipv4Addr> {
    (1..=HOSTS).map(|number| Ipv4Addr::new(10, 213, 0, number))
}
