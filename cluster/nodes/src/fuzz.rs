//! The decoders of join tokens, node records, access keys and the record of the CA, for fuzzing.

use prost::Message as _;
use wire::{
    ClusterId, NodeId,
    auth::{Grant, GrantKind},
    pki::Fingerprint,
};
use world::fuzz::Decoder;

use crate::{
    access_keys::AccessKey,
    adoption::{Adoption, UsedDisk},
    ca_record::CaRecord,
    proto,
    record::{Machine, NodeRecord},
    token::{self, Token},
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "token",
        decode: |input| token::to_text(input).parse::<Token>().ok().map(drop),
        samples: tokens,
    },
    Decoder {
        name: "machine",
        decode: machine,
        samples: || vec![sample_machine().encode().encode_to_vec()],
    },
    Decoder { name: "node record", decode: node_record, samples: node_records },
    Decoder {
        name: "access key",
        decode: |input| AccessKey::parse(std::str::from_utf8(input).ok()?).map(drop),
        samples: || vec![ACCESS_KEY.into()],
    },
    Decoder { name: "CA record", decode: ca_record, samples: ca_records },
    Decoder {
        name: "adoption",
        decode: |input| Adoption::decode(&proto::JoinRequest::decode(input).ok()?).ok()?.map(drop),
        samples: adoptions,
    },
];

/// A record of version 1, which every later release must accept.
const ACCESS_KEY: &str = r#"{"version":1,"id":"PLA","secret":"s","volume":0,"name":"n","uid":1,
    "gid":2,"groups":[3],"buckets":["b"],"read_only":true,"created_at":4}"#;

fn tokens() -> Vec<Vec<u8>> {
    let addresses = ["host:7100", "[::1]:7100"].iter().filter_map(|address| address.parse().ok());
    let token = Token {
        cluster: ClusterId(7),
        ca: Fingerprint([1; 32]),
        coordinators: addresses.collect(),
        roles: [GrantKind::Mount].into(),
        secret: [2; 16],
    };
    vec![token.encode()]
}

fn adoptions() -> Vec<Vec<u8>> {
    let mut request = proto::JoinRequest::default();
    Adoption { node: 3, disks: vec![UsedDisk::new(301, 7)], keeps_domain: true }
        .encode(&mut request);
    vec![request.encode_to_vec()]
}

fn sample_machine() -> Machine {
    Machine { name: "a".into(), domain: "rack".into(), host: "host".into(), port: 7100 }
}

fn machine(input: &[u8]) -> Option<()> {
    let machine = Machine::decode(proto::Machine::decode(input).ok()).ok()?;
    machine.address_of(&Grant::Worker(NodeId(1))).ok().map(drop)
}

fn node_record(input: &[u8]) -> Option<()> {
    let record: NodeRecord = serde_json::from_slice(input).ok()?;
    record.grants.iter().try_for_each(|grant| record.machine.address_of(grant).ok().map(drop))
}

fn node_records() -> Vec<Vec<u8>> {
    let record = NodeRecord {
        node: 1,
        machine: sample_machine(),
        grants: [Grant::Block(NodeId(101))].into(),
        key: String::new(),
        issued_at: 0,
        expires_at: 1,
        removed: false,
    };
    serde_json::to_vec(&record).into_iter().collect()
}

fn ca_record(input: &[u8]) -> Option<()> {
    let record = CaRecord::parse(std::str::from_utf8(input).ok()?)?;
    (!record.applies_to(&record.chain())).then_some(())
}

fn ca_records() -> Vec<Vec<u8>> {
    let pem = "-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n";
    let record = CaRecord {
        current: pem.to_owned(),
        previous: pem.to_owned(),
        cross_certificate: pem.to_owned(),
        previous_is_retired: false,
        started_at: 1,
    };
    vec![record.to_json().into_bytes()]
}
