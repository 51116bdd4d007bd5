//! The holes that an export reports.

use serde_json::Value;

use super::{Connection, Export, client, cluster_with_disk_of};

const BLOCK: u64 = 64 << 10;
const CHUNK: u64 = 64 << 20;

/// The offsets and lengths of the data, on which libnbd and QEMU must agree.
fn data(export: &Export) -> Vec<(u64, u64)> {
    let ranges = |output: Vec<u8>, offset: &str, is_data: fn(&Value) -> bool| -> Vec<_> {
        let extents: Vec<Value> = serde_json::from_slice(&output).unwrap();
        let range = |it: &Value| (it[offset].as_u64().unwrap(), it["length"].as_u64().unwrap());
        extents.iter().filter(|it| is_data(it)).map(range).collect()
    };
    let libnbd = client("nbdinfo", &["--map", "--json", &export.uri]);
    let libnbd = ranges(libnbd, "offset", |extent| extent["type"] != 3);
    let qemu = client("qemu-img", &["map", "--output=json", "-f", "raw", &export.uri]);
    assert_eq!(ranges(qemu, "start", |extent| extent["zero"] == false), libnbd);
    libnbd
}

#[test]
fn every_kind_of_export_reports_its_holes() {
    let cluster = cluster_with_disk_of("9GiB", &[]);
    let writer = Export::start(&cluster, &[]);
    let reader = Export::start(&cluster, &["--read-only", "--listen", "unix:reader.sock"]);
    assert_eq!((data(&writer), data(&reader)), (vec![], vec![]));

    let mut connection = Connection::open(&cluster, "disk.sock");
    for (offset, length) in [(5, 1), (CHUNK - 1, 2), (100 * CHUNK, 3 * BLOCK as usize)] {
        connection.write(offset, &vec![1; length]).unwrap();
    }
    let old = [(0, BLOCK), (CHUNK - BLOCK, 2 * BLOCK), (100 * CHUNK, 3 * BLOCK)];
    assert_eq!((data(&writer), data(&reader)), (old.into(), old.into()));

    cluster.run(&["snapshot", "create", &cluster.text("data"), "old", "--volume", "disk"]);
    connection.trim(0, 4096 * 16);
    connection.trim(100 * CHUNK + BLOCK, 4096 * 17);
    connection.write(144 * CHUNK - 1, &[2]).unwrap();
    let rest =
        [(100 * CHUNK, BLOCK), (100 * CHUNK + 2 * BLOCK, BLOCK), (144 * CHUNK - BLOCK, BLOCK)];
    let new = [&old[1..2], &rest].concat();
    assert_eq!((data(&writer), data(&reader)), (new.clone(), new));
    let snapshot = Export::start(&cluster, &["--snapshot", "old", "--listen", "unix:old.sock"]);
    assert_eq!(data(&snapshot), old);

    let copy = cluster.text("copy");
    client("nbdcopy", &[&reader.uri, &copy]);
    client("qemu-img", &["compare", "-f", "raw", "-F", "raw", &copy, &writer.uri]);
    cluster.run(&["volume", "clone", &cluster.text("data"), "disk", "clone", "--snapshot", "old"]);
    assert_eq!(data(&Export::of_volume(&cluster, "clone", &[])), old);
}
