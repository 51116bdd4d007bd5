//! How a reinstalled machine claims the node that its data disks belong to.

use wire::NodeId;

use crate::{error::Error, proto, record::disk_of};

/// A disk that a block server has formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsedDisk {
    /// The ID of the block server.
    pub server: u64,
    /// The random id of the directory. Only the disk and the volume map have it, so it proves that
    /// a machine has the disk.
    pub directory: u128,
}

impl UsedDisk {
    /// The disk of `server`.
    #[must_use]
    pub const fn new(server: u64, directory: u128) -> Self {
        Self { server, directory }
    }
}

/// The disks of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adoption {
    /// The node number.
    pub node: u64,
    /// Never empty.
    pub disks: Vec<UsedDisk>,
    /// The node keeps its recorded failure domain, instead of the one that the machine sends.
    pub keeps_domain: bool,
}

impl Adoption {
    /// Returns `None` if there are no `disks`.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless the IDs of the block servers belong to one node.
    pub fn new(disks: Vec<UsedDisk>, keeps_domain: bool) -> Result<Option<Self>, Error> {
        let node_of = |disk: &UsedDisk| {
            disk_of(NodeId(disk.server)).map(|(node, _)| node).ok_or_else(|| {
                Error::Invalid(format!(
                    "block server {} was not created by `init` or `join`: run it with a \
                     configuration file",
                    disk.server
                ))
            })
        };
        let Some(first) = disks.first() else { return Ok(None) };
        let node = node_of(first)?;
        for disk in &disks {
            let other = node_of(disk)?;
            if other != node {
                return Err(Error::Invalid(format!(
                    "the disks belong to the nodes {node} and {other}, but a machine is one node: \
                     pass the disks of one of them"
                )));
            }
        }
        Ok(Some(Self { node, disks, keeps_domain }))
    }

    pub(crate) fn encode(&self, request: &mut proto::JoinRequest) {
        let encode = |disk: &UsedDisk| proto::UsedDisk {
            server: disk.server,
            directory: disk.directory.to_be_bytes().to_vec(),
        };
        request.used_disks = self.disks.iter().map(encode).collect();
        request.keep_domain = self.keeps_domain;
    }

    pub(crate) fn decode(request: &proto::JoinRequest) -> Result<Option<Self>, Error> {
        let decode = |disk: &proto::UsedDisk| match disk.directory[..].try_into() {
            Ok(bytes) => Ok(UsedDisk::new(disk.server, u128::from_be_bytes(bytes))),
            Err(_) => Err(Error::Invalid("the id of a directory is malformed".to_owned())),
        };
        let disks = request.used_disks.iter().map(decode).collect::<Result<_, _>>()?;
        Self::new(disks, request.keep_domain)
    }
}

#[cfg(test)]
mod tests {
    use super::{Adoption, UsedDisk};
    use crate::proto;

    fn of(servers: &[u64]) -> Result<Option<Adoption>, crate::Error> {
        Adoption::new(servers.iter().map(|id| UsedDisk::new(*id, u128::MAX - 1)).collect(), true)
    }

    #[test]
    fn disks_must_belong_to_one_node() {
        assert_eq!(of(&[]).unwrap(), None);
        assert_eq!(of(&[399, 301]).unwrap().unwrap().node, 3);
        for servers in [&[301, 401][..], &[11], &[300], &[u64::MAX]] {
            assert!(of(servers).is_err(), "{servers:?}");
        }
    }

    #[test]
    fn adoption_survives_its_encoding() {
        let (adoption, mut request) = (of(&[302]).unwrap(), proto::JoinRequest::default());
        adoption.as_ref().unwrap().encode(&mut request);
        assert_eq!(Adoption::decode(&request).unwrap(), adoption);
        request.used_disks[0].directory.pop();
        assert!(Adoption::decode(&request).is_err());
    }
}
