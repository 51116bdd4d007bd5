//! Names, parameters, handles and symbolic links that try to leave a claim.

use tonic::Code;

use super::driver::{Driver, MIB, assert_fails};

fn with_private_directory() -> Driver {
    let driver = Driver::new(&[]);
    driver.sh("mkdir -p mnt/private/sub outside; touch mnt/private/file; ln -s private mnt/link");
    driver
}

#[test]
fn controller_changes_only_its_claims() {
    let driver = with_private_directory();
    let listing =
        || driver.sh("cd mnt; find . -path ./kubernetes -prune -o -printf '%p %m\n' | sort");
    let before = listing();
    let long = "\u{e9}".repeat(200);
    for name in ["../private", "..", "/private", ".a.claim", "a#b\n", long.as_str()] {
        let id = driver.claim(name);
        assert!(id.strip_prefix("main:/kubernetes/_").is_some_and(|rest| !rest.contains('/')));
        driver.delete(&id).unwrap();
    }

    let id = driver.claim("a");
    driver.sh("cd mnt/kubernetes; ln -s /private a/absolute; ln -s ../../private a/relative");
    for (directory, code) in [
        ("/kubernetes/../private", Code::InvalidArgument),
        ("/kubernetes/a/nested", Code::InvalidArgument),
        ("/.snapshots", Code::InvalidArgument),
        ("/link", Code::FailedPrecondition),
    ] {
        assert_fails(driver.create("x", MIB, &[("directory", directory)]), code);
    }
    assert_fails(driver.create("private", MIB, &[("directory", "/")]), Code::AlreadyExists);
    for id in ["main:/", "main:/private", "main:/link", "main:/kubernetes", "main:/kubernetes/a#x"]
    {
        assert_fails(driver.delete(id), Code::FailedPrecondition);
        assert_fails(driver.expand(id, MIB), Code::FailedPrecondition);
    }
    for missing in ["main:/link/sub", "main:/kubernetes/../private", "none:/private", "private"] {
        driver.delete(missing).unwrap();
    }
    driver.delete(&id).unwrap();
    assert_eq!(listing(), before);
    assert_eq!(driver.sh("ls -A mnt/kubernetes"), "");
}

#[test]
fn node_mounts_only_the_named_directory() {
    let driver = with_private_directory();
    let id = driver.claim("a");
    driver.publish(&id, "one", "").unwrap();
    driver.sh(
        "ln -s /etc pods/one/host; ln -s ../../private pods/one/up; ln -s ../outside pods/link",
    );
    for path in ["kubernetes/a/host", "kubernetes/a/up/sub", "link", "..", "private/file", "none"] {
        assert_fails(driver.publish(&format!("main:/{path}"), "two", ""), Code::NotFound);
    }
    for options in ["subdir=/private", "ro,volume=other", "remount", "jobs"] {
        assert_fails(driver.publish(&id, "two", options), Code::InvalidArgument);
    }
    let mut request = driver.publish_request(&id, "two", "");
    request.volume_context.insert("path".to_owned(), "/private".to_owned());
    assert_fails(driver.send_publish(request), Code::InvalidArgument);
    for target in ["link", "../state", "../state/mounts/main"] {
        assert_fails(driver.publish(&id, target, ""), Code::InvalidArgument);
    }

    driver.sh("rm pods/link; mkdir pods/full; touch pods/full/file");
    assert!(driver.unpublish(&id, "full").is_err());
    assert_fails(driver.unpublish("main:/private", "one"), Code::NotFound);
    driver.sh("rm pods/full/file; rmdir pods/full outside; test -L pods/one/host");
    driver.unpublish(&id, "one").unwrap();
    driver.assert_node_is_clean();
}
