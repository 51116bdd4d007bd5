//! Listings.

use std::{collections::BTreeSet, sync::Arc};

use world::testing::virtual_time;

use super::{Gateway, Volume};
use crate::{names::NameCache, node::Node};

/// In key order. `-` and `.` sort before a slash, and `0` after it.
const KEYS: [&str; 14] = [
    "a-b", "a.c/d", "a/", "a/b-c", "a/b/c", "a/b/d-e", "a/b0", "a/c/", "a0", "ab/c-d/e", "b",
    "b-/x", "c/d/e/f", "z",
];

/// The keys and the common prefixes of all pages.
async fn list_all(s3: &Gateway, query: &str, page_size: usize) -> Vec<String> {
    let mut all = Vec::new();
    let mut token = String::new();
    loop {
        let path =
            format!("/data?list-type=2&max-keys={page_size}&{query}&continuation-token={token}");
        let page = s3.get(&path).await.ok();
        let prefixes = page.all("CommonPrefixes");
        let mut entries = page.all("Key");
        assert!(entries.is_sorted());
        entries.extend(prefixes.iter().map(|it| it.replace("</", "<").replace("<Prefix>", "")));
        entries.sort();
        let next = page.all("NextContinuationToken").pop();
        assert!(entries.len() == page_size || next.is_none() && entries.len() < page_size);
        all.extend(entries);
        let Some(next) = next else { return all };
        token = next;
    }
}

fn expected(prefix: &str, delimiter: &str, after: &str) -> Vec<String> {
    let entry = |key: &str| {
        let rest = key.strip_prefix(prefix)?;
        Some(match rest.split_once(delimiter).filter(|_| !delimiter.is_empty()) {
            Some((first, _)) => format!("{prefix}{first}{delimiter}"),
            None => key.to_owned(),
        })
    };
    let entries: BTreeSet<String> = KEYS.into_iter().filter_map(entry).collect();
    entries.into_iter().filter(|entry| entry.as_str() > after).collect()
}

#[virtual_time]
#[test]
async fn listings_equal_those_of_a_sorted_set() {
    let (volume, s3) = Volume::new().await;
    for key in KEYS {
        s3.put(&format!("/data/{key}"), "").await.ok();
    }
    // The second round has directories that are larger than a range.
    for range_bytes in [1 << 20, 90] {
        s3.objects.session.write().names =
            Arc::new(NameCache::new(volume.world.clone(), range_bytes));
        for prefix in ["", "a", "a/", "a/b", "a/b/", "a/c/", "b/", "c/d", "x/y"] {
            for delimiter in ["", "/", "-", "/b", "b/"] {
                for (after, page_size) in [("", 1), ("", 1000), ("a/", 3), ("a/b/c", 2), ("ab", 2)]
                {
                    let query =
                        format!("prefix={prefix}&delimiter={delimiter}&start-after={after}");
                    let listed = list_all(&s3, &query, page_size).await;
                    assert_eq!(listed, expected(prefix, delimiter, after), "{query}");
                }
            }
        }
    }
}

#[virtual_time]
#[test]
async fn next_page_shows_the_changes_of_a_mount() {
    let (volume, s3) = Volume::new().await;
    for name in ["a", "b", "c", "d"] {
        volume.write(&format!("/data/{name}"), b"x").await;
    }
    assert_eq!(s3.get("/data?max-keys=1").await.all("NextMarker"), ["a"]);
    fs::path::rename(&volume.mount, "/data/b", "/data/e f").await.unwrap();
    volume.mount.append(volume.ino("/data/c").await, "yz".into()).await.unwrap();
    let page = s3.get("/data?marker=a&encoding-type=url").await.ok();
    assert_eq!(page.all("Key"), ["c", "d", "e%20f"]);
    assert_eq!(page.all("Size"), ["3", "1", "1"]);
    assert_eq!(s3.get("/data?versions").await.all("VersionId"), ["null"; 4]);
}

#[virtual_time]
#[test]
async fn directory_is_sorted_once_for_all_pages() {
    let (volume, s3) = Volume::new().await;
    for file in 0..1500 {
        volume.write(&format!("/data/{file:05}"), b"").await;
    }
    let names = Arc::clone(&s3.objects.session.read().names);
    let bucket =
        Node::directory(&s3.objects.fs(), volume.ino("/data").await).await.unwrap().unwrap();
    let first = names.range(&bucket, b"").await.unwrap();
    assert_eq!(list_all(&s3, "", 700).await.len(), 1500);
    assert!(Arc::ptr_eq(&first, &names.range(&bucket, b"01499").await.unwrap()));
}
