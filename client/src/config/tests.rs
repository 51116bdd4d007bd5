//! Tests of reading configuration files.

use std::{
    fs,
    path::{Path, PathBuf},
};

use world::Address;

use super::{Client, Coordinator, Worker, check::Check, paths::Paths, syntax};

const CLIENT: &str = "cluster = \"0123456789abcdef0123456789abcdef\"\nlease = \"30s\"\n\
    [[coordinators]]\nnode = 1\naddress = \"127.0.0.1:7000\"\n[cache]\nmib = 64\n";
const COORDINATOR: &str = "node = 1\ndir = \"/c\"\nreplicas = 3\nservers = [11]\n[client]\n\
    cluster = \"1\"\nlease = \"3s\"\ncoordinators = [{ node = 1, address = \"127.0.0.1:7\" }]\n";

fn paths(root: &Path) -> Paths {
    Paths { base: root.join("etc"), working_dir: root.join("cwd"), home: Some(root.join("home")) }
}

fn load<T: Check>(bytes: impl AsRef<[u8]>) -> Result<T, String> {
    let mut value: T =
        syntax::parse(&crate::read_text(bytes.as_ref()).map_err(|it| it.to_string())?)?;
    value.check(&paths(Path::new("/nonexistent")))?;
    Ok(value)
}

#[test]
fn files_are_read_as_editors_save_them() {
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    let marked = format!("\u{feff}{CLIENT}");
    let variants: Vec<Vec<u8>> = vec![
        marked.clone().into(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        CLIENT.replace('\n', "\r").into(),
        CLIENT.replace('\n', "\r\n").into(),
        CLIENT.replace(' ', "\u{a0}").into(),
        CLIENT.replace("\"30s\"", "\u{201c}30s\u{201d} # it\u{2019}s short").into(),
        CLIENT.replace("= 1", "= \"1\"").replace("64", "'64'").into(),
        CLIENT.replace("64", "\"64 MiB\"").into(),
        CLIENT.replace("0123456789abcdef0123", "01234567-89AB-cdef-0123-").into(),
        format!("```toml\n{CLIENT}```\n").into(),
    ];
    let expected: Client = load(CLIENT).unwrap();
    assert_eq!((expected.cache.mib, expected.coordinators[0].node), (64, 1));
    for variant in variants {
        assert_eq!(load(&variant), Ok(expected.clone()), "{}", variant.escape_ascii());
    }
}

#[test]
fn repairs_leave_strings_alone() {
    let name = "/a\u{a0}#\u{201c}b";
    let text = format!("```\n{}", COORDINATOR.replace("/c", name));
    assert_eq!(load::<Coordinator>(text).unwrap().dir, Path::new(name));
    let latin1 = [b"dir = \"/caf\xe9\"\n", COORDINATOR.as_bytes()].concat();
    assert!(load::<Coordinator>(latin1).unwrap_err().contains("save it as UTF-8"));
}

#[test]
fn errors_name_the_key_and_the_reason() {
    let second = "}, { node = 2, address = \"127.0.0.1:7\" }]";
    let long_socket = format!("unix:/{}", "s".repeat(107));
    for (from, to, expected) in [
        ("replicas = 3", "replicas = 9", "replicas = 9 is invalid: it must be between 1 and 5"),
        ("replicas = 3", "replicas = 0", "replicas = 0 is invalid"),
        ("replicas = 3", "replicas = -1", "line 3 (`replicas = -1`)"),
        ("replicas = 3", "replica = 3", "unknown key `replica`"),
        ("replicas = 3", "", "missing key `replicas`"),
        ("[11]", "[11, 12, 11]", "servers lists block server 11 twice"),
        ("[11]", "[11]\nrepair_rate = 50MB/s", "must be in quotes"),
        ("[11]", "[11]\nrepair_rate = \"fast\"", "\"fast\" is not a rate"),
        ("\"/c\"", "\"\"", "dir must not be empty"),
        ("\"/c\"", "\"~other/c\"", "`~USER` is not supported"),
        ("\"/c\"", "\"$HOME/c\"", "variables are not expanded"),
        ("\"3s\"", "\"0s\"", "client.lease = \"0s\" is invalid"),
        ("\"3s\"", "30", "(`lease = 30`): a duration needs quotes and a unit"),
        ("\"3s\"", "\"3s\"\nlock_shards = 0", "client.lock_shards = 0 is invalid"),
        ("\"1\"", "\"prod\"", "32 hexadecimal digits"),
        (":7", ":0", "client.coordinators gives node 1 port 0"),
        ("}]", second, "two nodes the address 127.0.0.1:7"),
        ("}]", &second.replace("= 2", "= 1"), "client.coordinators lists node 1 twice"),
        ("127.0.0.1:7", &long_socket, "longer than the 107 bytes"),
        ("node = 1\n", "\0\0\0", "not UTF-8 text"),
    ] {
        let error = load::<Coordinator>(COORDINATOR.replace(from, to)).unwrap_err();
        assert!(error.contains(expected), "{to}: {error}");
    }
    let huge = CLIENT.replace("64", "17592186044416");
    assert!(load::<Client>(huge).unwrap_err().starts_with("cache.mib = "));
}

#[test]
fn sizes_take_units_and_few_servers_are_allowed() {
    let text = COORDINATOR.replace("[11]", "[11]\nrepair_rate = \"50MB/s\"");
    assert_eq!(load::<Coordinator>(text).unwrap().repair_rate, 50_000_000);
    let client = COORDINATOR.split_once("[client]").unwrap().1;
    let worker =
        |keys| load::<Worker>(format!("node = 2\nscratch = \"/s\"\n{keys}\n[client]{client}"));
    assert_eq!(worker("task_mib = \"1GiB\"").unwrap().task_mib, 1024);
    assert_eq!(worker("task_mib = 48").unwrap().task_mib, 48);
    assert!(worker("slots = 0").unwrap_err().starts_with("slots = 0"));
}

#[test]
fn relative_path_counts_from_the_file_and_hides_no_state() {
    let root = tempfile::tempdir().unwrap();
    let resolve = |path: &str| {
        let mut path = PathBuf::from(path);
        paths(root.path()).resolve_dir("dir", &mut path).map(|()| path)
    };
    let create = |path: &str| fs::create_dir_all(root.path().join(path)).unwrap();
    let expected = Ok(root.path().join("etc/data"));
    create("cwd/data");
    assert_eq!(resolve("./data"), expected);
    assert_eq!(resolve("~/data"), Ok(root.path().join("home/data")));
    create("cwd/data/lock");
    let refusal = resolve("data").unwrap_err();
    assert!(refusal.contains(root.path().join("cwd/data").to_str().unwrap()), "{refusal}");
    create("etc/node.toml");
    assert_eq!(resolve("data"), expected, "a node never uses the working directory");
    fs::remove_dir(root.path().join("etc/node.toml")).unwrap();
    create("etc/data/lock");
    assert_eq!(resolve("data"), expected);

    let mut address = Address::Unix("s".into());
    paths(root.path()).resolve_socket("listen", &mut address).unwrap();
    assert_eq!(address, Address::Unix(root.path().join("etc/s")));
}
