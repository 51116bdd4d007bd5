//! The last known addresses of host names, which stand in while the name server is slow or down.
//!
//! Every use of a name still asks the system's resolver. That call cannot be cancelled, so each name
//! has at most one in flight, on its own thread, and its result also serves later callers.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{SocketAddr, ToSocketAddrs as _},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::disk::RealDisk;
use crate::disk::Disk as _;

/// How long a look-up may run before the last known addresses are used.
const FRESH_ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// A look-up that takes this long is logged.
const SLOW_LOOKUP: Duration = Duration::from_secs(2);

/// At least one address, with port 0, or the reason why there is none.
type Answer = Result<Vec<SocketAddr>, String>;

pub(super) static KNOWN_HOSTS: LazyLock<Arc<KnownHosts>> =
    LazyLock::new(|| KnownHosts::new(ask_system));

/// Makes this process load the known addresses from `file`, and store changes there. Blocks. Only
/// the first call has an effect.
pub fn keep_known_hosts_in(file: &Path) {
    KNOWN_HOSTS.keep_in(file);
}

pub(super) struct KnownHosts {
    resolver: Box<dyn Fn(&str) -> Answer + Send + Sync>,
    hosts: Mutex<BTreeMap<String, Host>>,
    file: OnceLock<PathBuf>,
}

#[derive(Default)]
struct Host {
    known: Option<Vec<SocketAddr>>,
    /// The addresses that this process has last read from the file or written to it, sorted.
    stored: Vec<SocketAddr>,
    /// The look-up in flight, and its start.
    lookup: Option<(Instant, watch::Receiver<Option<Answer>>)>,
    has_warned: bool,
}

impl KnownHosts {
    fn new(resolver: impl Fn(&str) -> Answer + Send + Sync + 'static) -> Arc<Self> {
        let resolver = Box::new(resolver);
        Arc::new(Self { resolver, hosts: Mutex::default(), file: OnceLock::new() })
    }

    fn keep_in(&self, file: &Path) {
        if self.file.set(file.to_owned()).is_err() {
            return;
        }
        for (name, stored) in load(file) {
            let mut hosts = self.hosts.lock();
            let host = hosts.entry(name).or_default();
            host.known.get_or_insert_with(|| stored.clone());
            host.stored = stored;
        }
    }

    /// The addresses of `name`. Only a name that was never resolved waits for the resolver's timeout.
    pub(super) async fn addresses(self: &Arc<Self>, name: &str) -> Answer {
        let (known, (started, mut answer)) = {
            let mut hosts = self.hosts.lock();
            let host = hosts.entry(name.to_owned()).or_default();
            let lookup = host.lookup.take().map_or_else(|| self.start_lookup(name), Ok)?;
            (host.known.clone(), host.lookup.insert(lookup).clone())
        };
        let fresh = async {
            let answer = answer.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
            answer.unwrap_or_else(|| Err("the resolver gave no answer".to_owned()))
        };
        let Some(known) = known else { return fresh.await };
        let fresh = tokio::time::timeout_at(started + FRESH_ANSWER_TIMEOUT, fresh).await;
        Ok(fresh.ok().and_then(Result::ok).unwrap_or(known))
    }

    fn start_lookup(
        self: &Arc<Self>,
        name: &str,
    ) -> Result<(Instant, watch::Receiver<Option<Answer>>), String> {
        let (sender, receiver) = watch::channel(None);
        let (this, name) = (Arc::clone(self), name.to_owned());
        let thread = std::thread::Builder::new().name("resolver".to_owned());
        thread.spawn(move || this.look_up(&name, &sender)).map_err(|error| error.to_string())?;
        Ok((Instant::now(), receiver))
    }

    fn look_up(&self, name: &str, sender: &watch::Sender<Option<Answer>>) {
        let started = Instant::now();
        let answer = (self.resolver)(name);
        let (took, error) = (started.elapsed(), answer.clone().err());
        let mut hosts = self.hosts.lock();
        let host = hosts.entry(name.to_owned()).or_default();
        host.lookup = None;
        host.known = answer.clone().ok().or_else(|| host.known.take());
        let is_faulty = took >= SLOW_LOOKUP || (error.is_some() && host.known.is_some());
        let must_warn = !std::mem::replace(&mut host.has_warned, is_faulty) && is_faulty;
        let mut sorted = host.known.clone().unwrap_or_default();
        sorted.sort();
        let file = self.file.get().filter(|_| sorted != host.stored);
        if file.is_some() {
            host.stored.clone_from(&sorted);
        }
        drop(hosts);
        // The callers must not wait for the disk.
        sender.send_replace(Some(answer));
        if must_warn {
            tracing::warn!(
                host = name,
                ?took,
                error,
                "the name server is slow or fails; using the last known address, if there is one"
            );
        }
        if let Some(Err(error)) = file.map(|file| store(file, name, sorted)) {
            tracing::debug!(?file, %error, "cannot store the address of a host");
        }
    }
}

fn ask_system(name: &str) -> Answer {
    let found = (name, 0).to_socket_addrs().map_err(|error| {
        error.to_string().trim_start_matches("failed to lookup address information: ").to_owned()
    });
    let sockets: Vec<_> = found?.collect();
    if sockets.is_empty() { Err("it has no address".to_owned()) } else { Ok(sockets) }
}

fn load(file: &Path) -> BTreeMap<String, Vec<SocketAddr>> {
    parse(&fs::read_to_string(file).unwrap_or_default())
}

/// Reads lines of the form `IP NAME`, and skips all others.
pub(crate) fn parse(text: &str) -> BTreeMap<String, Vec<SocketAddr>> {
    let mut hosts: BTreeMap<String, Vec<SocketAddr>> = BTreeMap::new();
    for line in text.lines() {
        if let Some((ip, name)) = line.split_once(' ')
            && let Ok(ip) = ip.parse()
        {
            hosts.entry(name.to_owned()).or_default().push(SocketAddr::new(ip, 0));
        }
    }
    hosts
}

fn store(file: &Path, name: &str, sockets: Vec<SocketAddr>) -> io::Result<()> {
    // All processes of the machine share the file.
    let directory = fs::File::open(file.parent().unwrap_or(file))?;
    directory.lock()?;
    let mut hosts = load(file);
    hosts.insert(name.to_owned(), sockets);
    let mut lines = Vec::new();
    for (name, sockets) in hosts {
        lines.extend(sockets.iter().map(|socket| format!("{} {name}\n", socket.ip())));
    }
    RealDisk { private: false, keeps_owners: true }.replace(file, lines.concat().as_bytes())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::testing::DEADLINE;

    /// Each look-up waits for the next answer that the test sends.
    fn scripted() -> (Arc<KnownHosts>, mpsc::Sender<Answer>) {
        let (sender, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        (KnownHosts::new(move |_| receiver.lock().recv().map_err(|it| it.to_string())?), sender)
    }

    fn at(number: u8) -> Vec<SocketAddr> {
        vec![([127, 0, 0, number], 0).into()]
    }

    async fn ask(hosts: &Arc<KnownHosts>) -> Answer {
        tokio::time::timeout(DEADLINE, hosts.addresses("a")).await.unwrap()
    }

    async fn wait_until(condition: impl AsyncFn() -> bool) {
        let poll = async {
            while !condition().await {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(DEADLINE, poll).await.unwrap();
    }

    #[tokio::test]
    async fn known_address_stands_in_until_the_name_server_answers() {
        let (hosts, answers) = scripted();
        answers.send(Err("unknown".to_owned())).unwrap();
        assert_eq!(ask(&hosts).await, Err("unknown".to_owned()));
        // The first caller gives up before the answer.
        assert_eq!(hosts.addresses("a").now_or_never(), None);
        answers.send(Ok(at(1))).unwrap();
        answers.send(Err("down".to_owned())).unwrap();
        for _ in 0..3 {
            assert_eq!(ask(&hosts).await, Ok(at(1)));
        }
        answers.send(Ok(at(2))).unwrap();
        wait_until(async || ask(&hosts).await == Ok(at(2))).await;
    }

    #[tokio::test]
    async fn new_process_knows_the_stored_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("hosts");
        fs::write(&file, "damaged line\n::1 b\n").unwrap();
        let (first, answers) = scripted();
        first.keep_in(&file);
        answers.send(Ok(at(1))).unwrap();
        ask(&first).await.unwrap();
        wait_until(async || fs::read(&file).unwrap() == b"127.0.0.1 a\n::1 b\n").await;
        let (second, _answers) = scripted();
        second.keep_in(&file);
        assert_eq!(ask(&second).await, Ok(at(1)));
    }
}
