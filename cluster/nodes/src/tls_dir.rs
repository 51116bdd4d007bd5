//! The directory of a node's key, certificates and list of revoked nodes. Every method blocks.

mod ca;

use std::{
    collections::BTreeSet,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
};

use wire::{
    pki::{Authority, CertificateInfo, NodeKey, ca_fingerprint},
    tls::{CA_FILE, CERTIFICATE_FILE, Credentials, KEY_FILE, Mode, Pems},
};
use world::{Address, Disk, File, OpenMode, World};

pub(crate) use self::ca::Issuer;
use crate::error::Error;

/// The CA's private key. Only coordinators have it.
const CA_KEY_FILE: &str = "ca.key";
/// The numbers of the revoked nodes, one on each line.
const REVOKED_FILE: &str = "revoked";
/// The addresses at which the certificate can be renewed, one on each line.
const COORDINATORS_FILE: &str = "coordinators";
/// Locked by the process that writes to the directory.
const LOCK_FILE: &str = "lock";

/// The `dir` of a `[tls]` table. Its files are private to their owner and are replaced atomically.
#[derive(Clone)]
pub struct TlsDir {
    /// What root creates in the directory belongs to its owner.
    world: World,
    /// Creates the directory itself. Root's new CA must not belong to the owner of the place.
    plain_disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl TlsDir {
    /// Refers to the directory at `path`, which need not exist.
    #[must_use]
    pub fn new(world: &World, path: &Path) -> Self {
        let world = world.with_private_files();
        let plain_disk = Arc::clone(&world.disk);
        Self { world: world.keeping_owners(), plain_disk, path: path.to_owned() }
    }

    /// The path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the node's key, and generates it if there is none.
    ///
    /// # Errors
    /// If the key cannot be read or stored.
    pub fn ensure_key(&self) -> Result<NodeKey, Error> {
        if self.has(KEY_FILE) {
            return self.key();
        }
        let key = NodeKey::generate()?;
        self.write(KEY_FILE, &key.to_pem())?;
        Ok(key)
    }

    /// Reads the node's key.
    ///
    /// # Errors
    /// If the file is missing or damaged.
    pub fn key(&self) -> Result<NodeKey, Error> {
        NodeKey::from_pem(&self.read(KEY_FILE)?).map_err(|error| self.damaged(KEY_FILE, &error))
    }

    /// Reads the node's certificate, as PEM and parsed.
    ///
    /// # Errors
    /// If the file is missing or damaged.
    pub fn certificate(&self) -> Result<(String, CertificateInfo), Error> {
        let pem = self.read(CERTIFICATE_FILE)?;
        let info = CertificateInfo::from_pem(&pem);
        Ok((pem, info.map_err(|error| self.damaged(CERTIFICATE_FILE, &error))?))
    }

    /// Reads the CA's certificate as PEM.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn ca(&self) -> Result<String, Error> {
        self.read(CA_FILE)
    }

    /// Whether the directory has the CA's key.
    #[must_use]
    pub fn has_authority(&self) -> bool {
        self.has(CA_KEY_FILE)
    }

    /// Reads the CA's certificate and key.
    ///
    /// # Errors
    /// If either is missing or damaged.
    pub fn authority(&self) -> Result<Authority, Error> {
        let authority = Authority::from_pem(&self.read(CA_FILE)?, &self.read(CA_KEY_FILE)?);
        authority.map_err(|error| self.damaged(CA_KEY_FILE, &error))
    }

    /// Stores the CA's certificate and key.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn store_authority(&self, authority: &Authority) -> Result<(), Error> {
        self.store_ca(&authority.certificate_pem())?;
        self.write(CA_KEY_FILE, &authority.key_pem())
    }

    /// Stores a certificate for the node's key, and the certificate of its CA.
    ///
    /// # Errors
    /// If the certificate is for another key, or a file cannot be written.
    pub fn install(&self, ca: &str, certificate: &str) -> Result<CertificateInfo, Error> {
        let (info, key) = (CertificateInfo::from_pem(certificate)?, self.key()?);
        if info.key_fingerprint != key.fingerprint() {
            return Err(Error::Invalid(format!(
                "the certificate of {} is not for the key in {}",
                info.principal,
                self.path.display()
            )));
        }
        let pems =
            Pems { ca: ca.to_owned(), certificate: certificate.to_owned(), key: key.to_pem() };
        // Files that no process could load must not replace working ones.
        Credentials::new(&self.world, &pems, Mode::Require)?;
        self.store_ca(ca)?;
        if self.certificate().is_err() {
            self.keep_copy(CERTIFICATE_FILE)?;
        }
        self.write(CERTIFICATE_FILE, certificate)?;
        Ok(info)
    }

    /// Stores the CA's certificate. The files of an earlier CA are kept under other names.
    fn store_ca(&self, ca: &str) -> Result<(), Error> {
        let stored = self.ca().ok().and_then(|pem| ca_fingerprint(&pem).ok());
        if stored == Some(ca_fingerprint(ca)?) {
            return Ok(());
        }
        if self.has_authority() {
            let key = self.path.join(CA_KEY_FILE);
            let renamed =
                self.world.disk.rename(&key, &self.path.join(self.backup_name(CA_KEY_FILE)));
            renamed.map_err(Error::io("rename", &key))?;
        }
        self.keep_copy(CA_FILE)?;
        self.write(CA_FILE, ca)
    }

    /// Copies the file `name`, if it exists, to its backup name.
    fn keep_copy(&self, name: &str) -> Result<(), Error> {
        if !self.has(name) {
            return Ok(());
        }
        let (disk, backup) = (&self.world.disk, self.path.join(self.backup_name(name)));
        let copied = disk.read(&self.path.join(name)).and_then(|old| disk.replace(&backup, &old));
        copied.map_err(Error::io("write", &backup))
    }

    /// The first unused name among `NAME.old`, `NAME.old.2` and so on.
    fn backup_name(&self, name: &str) -> String {
        let (mut backup, mut number) = (format!("{name}.old"), 1);
        while self.has(&backup) {
            number += 1;
            backup = format!("{name}.old.{number}");
        }
        backup
    }

    /// Reads the revoked nodes that this machine knows of.
    ///
    /// # Errors
    /// If the file exists and cannot be read or is damaged.
    pub fn revoked(&self) -> Result<BTreeSet<u64>, Error> {
        if !self.has(REVOKED_FILE) {
            return Ok(BTreeSet::new());
        }
        let text = self.read(REVOKED_FILE)?;
        let numbers: Result<_, _> = text.split_whitespace().map(str::parse).collect();
        numbers.map_err(|error| self.damaged(REVOKED_FILE, &error))
    }

    /// Replaces the list of revoked nodes.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn store_revoked(&self, nodes: &BTreeSet<u64>) -> Result<(), Error> {
        self.write(REVOKED_FILE, &nodes.iter().map(|node| format!("{node}\n")).collect::<String>())
    }

    /// Reads the last known coordinators. The seeds remain if the file is missing or damaged.
    pub(crate) fn coordinators(&self) -> Vec<Address> {
        let text = self.read(COORDINATORS_FILE).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).collect()
    }

    pub(crate) fn store_coordinators(&self, addresses: &[Address]) -> Result<(), Error> {
        let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
        self.write(COORDINATORS_FILE, &text)
    }

    /// Excludes other writers until the result is dropped. Returns `None` if another process holds
    /// the lock.
    pub(crate) fn try_lock(&self) -> Result<Option<Arc<dyn File>>, Error> {
        let path = self.path.join(LOCK_FILE);
        let file =
            self.world.disk.open(&path, OpenMode::Create).map_err(Error::io("open", &path))?;
        match file.lock() {
            Ok(()) => Ok(Some(file)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(Error::io("lock", &path)(error)),
        }
    }

    fn has(&self, name: &str) -> bool {
        self.world.disk.exists(&self.path.join(name))
    }

    fn read(&self, name: &str) -> Result<String, Error> {
        let path = self.path.join(name);
        let bytes = self.world.disk.read(&path).map_err(Error::io("read", &path))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        let (disk, path) = (&self.world.disk, self.path.join(name));
        if !disk.exists(&self.path) {
            self.plain_disk
                .create_private_dir(&self.path, &[])
                .map_err(Error::io("create", &self.path))?;
        }
        disk.replace(&path, text.as_bytes()).map_err(Error::io("write", &path))
    }

    fn damaged(&self, name: &str, reason: &dyn std::fmt::Display) -> Error {
        Error::Io(format!("cannot use {}: {reason}", self.path.join(name).display()))
    }
}
