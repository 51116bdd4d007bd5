//! The files of a replacement of the CA.
//!
//! The record is stored first, and the other files are derived from it. Each step leaves files that
//! a process can load, so a crash at any point is repaired by repeating the steps.

use std::time::Duration;

use wire::{
    auth::{GrantKind, Principal},
    pki::{self, Authority, CertificateInfo, SigningRequest},
    tls::{CA_FILE, Credentials, Mode, Pems},
};
use world::Wall;

use super::{CA_KEY_FILE, TlsDir};
use crate::{ca_record::CaRecord, error::Error};

/// The [`CaRecord`].
const RECORD_FILE: &str = "ca.json";
/// The key of a CA that is not in use yet is in a file with this prefix and the CA's fingerprint.
const PREPARED_KEY_PREFIX: &str = "ca.key.new.";

/// What a node still has to do for the last replacement of the CA.
pub(crate) struct CaStatus {
    pub(crate) record: CaRecord,
    pub(crate) lacks_certificate: bool,
    /// The node is a coordinator, and does not have the new key.
    pub(crate) lacks_key: bool,
    /// All files reflect the record.
    pub(crate) is_complete: bool,
}

/// A coordinator's CA, with the record of its replacement.
pub(crate) struct Issuer {
    pub(crate) authority: Authority,
    pub(crate) record: Option<CaRecord>,
}

impl Issuer {
    /// Whether the key is that of the newest CA that this node knows.
    pub(crate) fn is_current(&self) -> bool {
        self.record.as_ref().is_none_or(|it| it.current == self.authority.certificate_pem())
    }

    /// The CAs that a node with a new certificate trusts.
    pub(crate) fn trusted(&self) -> String {
        self.record.as_ref().map_or_else(|| self.authority.certificate_pem(), CaRecord::trusted)
    }

    /// Like [`Authority::issue`], with the chain to the previous CA.
    pub(crate) fn issue(
        &self,
        request: &SigningRequest,
        principal: &Principal,
        now: Wall,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let chain = self.record.as_ref().filter(|_| self.is_current()).map(CaRecord::chain);
        Ok(self.authority.issue(request, principal, now, lifetime)? + &chain.unwrap_or_default())
    }

    /// Like [`Authority::verify`], for all trusted CAs.
    pub(crate) fn verify(&self, certificate: &str) -> Result<CertificateInfo, Error> {
        Ok(pki::verify_issued_by(certificate, &self.trusted())?)
    }
}

impl TlsDir {
    pub(crate) fn issuer(&self) -> Result<Issuer, Error> {
        Ok(Issuer { authority: self.authority()?, record: self.ca_record() })
    }

    /// Reads the record. A damaged one counts as missing, because the next poll replaces it.
    pub(crate) fn ca_record(&self) -> Option<CaRecord> {
        let record = CaRecord::parse(&self.read(RECORD_FILE).ok()?)?;
        record.applies_to(&self.certificate().ok()?.0).then_some(record)
    }

    /// Returns `None` if this node knows of no replacement.
    pub(crate) fn ca_status(&self) -> Option<CaStatus> {
        let (record, (pem, certificate)) = (self.ca_record()?, self.certificate().ok()?);
        let has_key = || {
            self.read(CA_KEY_FILE)
                .is_ok_and(|key| Authority::from_pem(&record.current, &key).is_ok())
        };
        let lacks_certificate = !record.is_source_of(&pem);
        let lacks_key = certificate.principal.has(GrantKind::Coordinator) && !has_key();
        let is_complete = !lacks_certificate && !lacks_key && self.ca().ok()? == record.trusted();
        Some(CaStatus { record, lacks_certificate, lacks_key, is_complete })
    }

    /// Whether `record` is about this node's CA, and later than the stored one.
    pub(crate) fn is_new_ca_record(&self, record: &CaRecord) -> bool {
        record.supersedes(self.ca_record().as_ref())
            && self.certificate().is_ok_and(|(pem, _)| record.applies_to(&pem))
    }

    /// Stores `record` if it is new. The caller holds the lock.
    pub(crate) fn store_ca_record(&self, record: &CaRecord) -> Result<(), Error> {
        if !self.is_new_ca_record(record) {
            return Ok(());
        }
        self.write(RECORD_FILE, &record.to_json())
    }

    /// Stores the key of a CA, which is used as soon as a record names that CA.
    pub(crate) fn prepare_authority(&self, authority: &Authority) -> Result<(), Error> {
        let name = format!("{PREPARED_KEY_PREFIX}{}", authority.fingerprint());
        self.write(&name, &authority.key_pem())
    }

    /// Brings the trusted CAs and the CA's key up to the record. The caller holds the lock.
    pub(crate) fn apply_ca_record(&self) -> Result<(), Error> {
        let Some(CaStatus { record, lacks_certificate, .. }) = self.ca_status() else {
            return Ok(());
        };
        // A process loads only a certificate that it trusts itself.
        let trusted = if lacks_certificate { record.both() } else { record.trusted() };
        let stored = self.ca()?;
        if stored != trusted {
            let (certificate, key) = (self.certificate()?.0, self.key()?.to_pem());
            let pems = Pems { ca: trusted, certificate, key };
            Credentials::new(&self.world, &pems, Mode::Require)?;
            if pki::ca_fingerprint(&stored).ok() != record.fingerprint() {
                self.keep_copy(CA_FILE)?;
            }
            self.write(CA_FILE, &pems.ca)?;
        }
        let prepared = format!("{PREPARED_KEY_PREFIX}{}", record.state().fingerprint);
        if self.has(&prepared) {
            self.keep_copy(CA_KEY_FILE)?;
            self.write(CA_KEY_FILE, &self.read(&prepared)?)?;
            self.remove_prepared_keys()?;
        }
        Ok(())
    }

    /// Also removes the keys of commands that failed.
    fn remove_prepared_keys(&self) -> Result<(), Error> {
        let disk = &self.world.disk;
        for path in disk.list(&self.path).map_err(Error::io("list", &self.path))? {
            let name = path.file_name().unwrap_or_default();
            if name.to_string_lossy().starts_with(PREPARED_KEY_PREFIX) {
                disk.remove(&self.path.join(name)).map_err(Error::io("remove", &path))?;
            }
        }
        Ok(())
    }
}
