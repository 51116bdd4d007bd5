//! Serves the files of a volume over the S3 protocol. The design is in
//! `docs/decisions/0062-s3-gateway.md`.
//!
//! [`Objects`] implements the operations, and a [`Server`] offers them over HTTP. Each module uses
//! only those before it:
//!
//! | Module | Role |
//! |---|---|
//! | `limits`, `error`, `identity`, `key` | Limits, replies to errors, rights of a key, valid names |
//! | `checksum`, `headers`, `record` | What is stored about an object |
//! | `node`, `object`, `conditions` | Open inodes, how they appear as objects, and preconditions |
//! | `writer`, `reader`, `body` | Moving data |
//! | `bucket` | Finding, storing and deleting objects |
//! | `names`, `listing` | Listings in key order |
//! | `upload`, `cleanup` | Multipart uploads |
//! | `version`, `hashes` | The ETag and the MD5 of files that a mount has written |
//! | `objects` | The requests and replies of the protocol |
//! | `requests` | Which operation a request names, and whether all of it is understood |
//! | `server` | Connections, TLS, signatures, access keys and origins |

mod audience;
mod body;
mod bucket;
mod checksum;
mod cleanup;
mod conditions;
mod error;
pub mod fuzz;
mod hashes;
mod headers;
mod identity;
mod key;
mod limits;
mod listing;
mod names;
mod node;
mod object;
mod objects;
mod reader;
mod record;
mod requests;
mod server;
mod upload;
mod version;
mod writer;

pub use identity::Identity;
pub use key::BucketNames;
pub use objects::{Objects, Options};
pub use server::{
    Certificate, Credential, KeyError, KeySource, Keys, Server, ServerOptions, Stats,
};
