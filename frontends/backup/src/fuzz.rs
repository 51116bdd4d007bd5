//! The decoders of a repository's objects, for fuzzing. They get the plain text of a frame, because
//! no mutated cipher text is authentic.

use blockstore::PAGE;
use world::fuzz::Decoder;

use crate::{
    format::{
        address,
        ancestry::{Ancestry, Point, RestoreNote},
        block::{self, BLOCK_BYTES},
        config::{Config, VERSION, with_checksum},
        held,
        index::{Entry, Frame, Index, Location},
        key::Key,
        losses::Losses,
        manifest::{Chunk, Manifest, Origin, SnapshotInfo, Summary, Table},
        names::{CheckMarker, DamageMarker, ManifestName, PackId, PendingMarker, RemovalMarker},
    },
    lock::LockName,
};

const ID: &str = "0123456789abcdef";
const PLACE: Location =
    Location { pack: PackId([7; 16]), offset: 100, length: 50, has_spare: true };

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "repository config",
        decode: config,
        samples: || vec![Config::new(VERSION, ID[..8].into(), &Key::new(b"key")).encode().into()],
    },
    Decoder { name: "object name", decode: name, samples: || names().map(Vec::from).into() },
    Decoder {
        name: "sealed manifest",
        decode: |input| Manifest::open(&Key::new(b"key"), manifest_name()?, input).map(drop),
        samples: || sample_manifest().iter().map(|it| it.seal(&Key::new(b"key"))).collect(),
    },
    Decoder {
        name: "backup summary",
        decode: |input| serde_json::from_slice::<Summary>(input).ok().map(drop),
        samples: || serde_json::to_vec(&sample_summary()).into_iter().collect(),
    },
    Decoder {
        name: "restore note",
        decode: |input| RestoreNote::decode(input).map(drop),
        samples: || {
            let ancestry = sample_summary().ancestry();
            vec![RestoreNote { backup: ID.to_owned(), ancestry, is_whole: true }.encode()]
        },
    },
    Decoder {
        name: "list of losses",
        decode: |input| Losses::decode(input).map(drop),
        samples: || {
            let (files, ranges) = (vec!["/file".to_owned()], vec![(0, 4096)]);
            vec![Losses { files, ranges, ..Losses::default() }.encode(usize::MAX)]
        },
    },
    Decoder {
        name: "held packs",
        decode: |input| held::decode(input).map(drop),
        samples: || vec![held::encode(&[PLACE.pack])],
    },
    Decoder { name: "chunk table", decode: table, samples: || vec![sample_table().encode()] },
    Decoder {
        name: "chunk index",
        decode: |input| Index::decode(input).map(|index| check_index(0, &index)),
        samples: || vec![sample_index().encode()],
    },
    Decoder {
        name: "compressed pages",
        decode: |input| block::Decoder::new().decode(input, 5, 4, &mut vec![0; BLOCK_BYTES]),
        samples: || vec![block::Encoder::new().encode(&vec![9; BLOCK_BYTES], 5)],
    },
];

fn config(input: &[u8]) -> Option<()> {
    let (body, _) = str::from_utf8(input).ok()?.rsplit_once("checksum ")?;
    Config::decode(with_checksum(body).as_bytes()).ok().map(drop)
}

fn name(input: &[u8]) -> Option<()> {
    let name = str::from_utf8(input).ok()?;
    let is_object = PackId::parse(name).is_some() || ManifestName::parse(name).is_some();
    let is_empty_object = LockName::parse(name).is_some() || PendingMarker::parse(name).is_some();
    let is_result = DamageMarker::parse(name).is_some() || CheckMarker::parse(name).is_some();
    (is_object || is_empty_object || is_result || RemovalMarker::parse(name).is_some())
        .then_some(())
}

fn table(input: &[u8]) -> Option<()> {
    let whole = || Summary { unreadable_bytes: 0, unused_bytes: 0, ..sample_summary() };
    let table =
        Table::decode(input, &sample_summary()).or_else(|| Table::decode(input, &whole()))?;
    for chunk in &table.chunks {
        assert_eq!(table.find(chunk.number), Some(chunk));
        check_index(chunk.number, &sample_index());
    }
    table.partial.iter().for_each(|(chunk, index)| check_index(*chunk, index));
    Some(())
}

/// Computes what a reader computes, which must not overflow.
fn check_index(chunk: u64, index: &Index) {
    let last = index.0.keys().map(|block| address(chunk, *block)).max();
    assert_eq!(last.is_some(), index.page_count() > 0);
}

fn names() -> [String; 8] {
    [
        format!("backups/{ID}.1.{ID}{ID}"),
        PLACE.pack.to_string(),
        format!("pending/backups-{ID}.1.{ID}{ID}.1700000000"),
        format!("locks/{ID}{ID}.1700000000"),
        format!("locks/{ID}{ID}.1700000000.backup-{ID}.{ID}.42"),
        DamageMarker(PLACE.pack).to_string(),
        format!("removing/{ID}"),
        CheckMarker { time: 1_700_000_000, next: 7 }.to_string(),
    ]
}

fn manifest_name() -> Option<ManifestName> {
    ManifestName::parse(&names()[0])
}

fn sample_manifest() -> Option<Manifest> {
    Some(Manifest { name: manifest_name()?, summary: sample_summary(), table: sample_table() })
}

fn sample_summary() -> Summary {
    let volume = Origin::new("main".into(), "a".into(), Some(512));
    let snapshot = SnapshotInfo::new("monday".into(), "b".into(), 1_700_000_000);
    let mut summary = Summary::new(1, volume, snapshot);
    let parent = summary.ancestry();
    summary.ancestry = Some(Ancestry::begin(Point { lineage: 7, ..parent.point }, Some(&parent)));
    summary.earlier.push(ID.to_owned());
    (summary.unreadable_bytes, summary.unused_bytes) = (2 * PAGE, PAGE);
    summary
}

fn sample_table() -> Table {
    let chunks = vec![
        Chunk { number: 0, pages: 3, index: Some(PLACE) },
        Chunk { number: 9, pages: 0, index: None },
    ];
    let mut table = Table { chunks, partial: Some((10, sample_index())), ..Table::default() };
    table.unreadable.add_pages(0, 1, 0b101);
    table.unused.add_pages(0, 0, 1);
    table
}

fn sample_index() -> Index {
    let frame = |stored, used| Frame { location: PLACE, stored, used };
    let entry = |frames| Entry { fingerprint: [1; 16], frames };
    let entries = [(0, entry(vec![frame(7, 5), frame(2, 2)])), (1023, entry(vec![frame(1, 1)]))];
    Index(entries.into())
}
