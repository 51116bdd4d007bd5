//! Membership changes, and the encoding of the address table. The table is replicated with the
//! state machine so that every node can reach a new member.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft::Configuration;
use wire::NodeId;

use crate::{config::member, error::Error};

/// The maximum length of an address, in bytes.
const MAX_ADDRESS_LENGTH: usize = 512;

/// A membership change by one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a voter, after it has caught up.
    Add {
        /// The node, which must be running and configured to join.
        node: NodeId,
        /// The node's address.
        address: String,
    },
    /// Removes a member.
    Remove(NodeId),
}

impl Change {
    /// Returns the configuration after this change.
    #[must_use]
    pub fn target(&self, current: &Configuration) -> Configuration {
        let mut target = Configuration { outgoing: Vec::new(), ..current.clone() };
        match self {
            Self::Add { node, .. } => {
                target.learners.retain(|id| *id != member(*node));
                target.voters.push(member(*node));
            }
            Self::Remove(node) => {
                target.learners.retain(|id| *id != member(*node));
                target.voters.retain(|id| *id != member(*node));
            }
        }
        target.voters.sort_unstable();
        target.voters.dedup();
        target
    }
}

/// Refuses a table that `decode_addresses` would reject. Once committed, such a table would stop
/// every replica, again after each restart.
pub(crate) fn check_addresses(addresses: &BTreeMap<NodeId, String>) -> Result<(), Error> {
    match addresses.iter().find(|(_, address)| address.len() > MAX_ADDRESS_LENGTH) {
        Some((node, _)) => Err(Error::Unchanged(format!(
            "the address of node {node} is longer than {MAX_ADDRESS_LENGTH} bytes"
        ))),
        None => Ok(()),
    }
}

pub(crate) fn encode_addresses(addresses: &BTreeMap<NodeId, String>) -> Bytes {
    let mut out = BytesMut::new();
    for (node, address) in addresses {
        out.put_u64_le(node.0);
        out.put_u16_le(address.len() as u16);
        out.put_slice(address.as_bytes());
    }
    out.freeze()
}

/// Decodes an address table. Returns `None` if the bytes are invalid.
pub(crate) fn decode_addresses(mut bytes: Bytes) -> Option<BTreeMap<NodeId, String>> {
    let mut addresses = BTreeMap::new();
    while !bytes.is_empty() {
        if bytes.len() < 10 {
            return None;
        }
        let node = NodeId(bytes.get_u64_le());
        let length = usize::from(bytes.get_u16_le());
        if length > MAX_ADDRESS_LENGTH || length > bytes.len() {
            return None;
        }
        let address = String::from_utf8(bytes.split_to(length).to_vec()).ok()?;
        addresses.insert(node, address);
    }
    Some(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(voters: &[u64], learners: &[u64]) -> Configuration {
        let ids = |ids: &[u64]| ids.iter().map(|id| member(NodeId(*id))).collect();
        Configuration { voters: ids(voters), outgoing: Vec::new(), learners: ids(learners) }
    }

    #[test]
    fn changes_are_idempotent() {
        let add = Change::Add { node: NodeId(4), address: String::new() };
        let more = add.target(&group(&[1, 2, 9], &[4, 5]));
        assert_eq!(more, group(&[1, 2, 4, 9], &[5]));
        assert_eq!(add.target(&more), more);
        let less = Change::Remove(NodeId(2)).target(&more);
        assert_eq!(less, group(&[1, 4, 9], &[5]));
        assert_eq!(Change::Remove(NodeId(2)).target(&less), less);
    }

    #[test]
    fn address_table_round_trips() {
        let addresses = BTreeMap::from([
            (NodeId(1), "127.0.0.1:7000".to_owned()),
            (NodeId(9), "unix:/run/c9".to_owned()),
        ]);
        let bytes = encode_addresses(&addresses);
        assert_eq!(decode_addresses(bytes.clone()), Some(addresses));
        let first = 10 + "127.0.0.1:7000".len();
        for cut in (1..bytes.len()).filter(|cut| *cut != first) {
            assert_eq!(decode_addresses(bytes.slice(..cut)), None, "cut at {cut}");
        }
    }
}
