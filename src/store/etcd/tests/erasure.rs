//! Deleted data leaves the real files.

use super::*;

const SECRET: &str = "the secret value";

fn holds_secret(cluster: &Cluster, token: u64) -> bool {
    let mut files = std::fs::read_dir(cluster.world.nodes[&token].dir.path()).unwrap();
    // A file that vanishes meanwhile may have moved.
    files.any(|file| {
        std::fs::read(file.unwrap().path())
            .map_or(true, |it| String::from_utf8_lossy(&it).contains(SECRET))
    })
}

/// Stores the secret so many times in one value, deletes it and compacts.
async fn with_deleted_secret(times: usize) -> Cluster {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    node.put("secret", &SECRET.repeat(times)).await;
    node.put("kept", "").await;
    eventually("it is stored", || holds_secret(&cluster, 2)).await;
    node.ok("kv/deleterange", json!({"key": b64("secret")}))
        .await;
    node.ok("kv/compaction", json!({"revision": 4})).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_defragmentation_no_file_has_a_deleted_value() {
    let mut cluster = with_deleted_secret(1).await;
    assert!(holds_secret(&cluster, 2));
    let node = cluster.node(2);
    node.ok("maintenance/defragment", json!({})).await;
    assert!(!holds_secret(&cluster, 2));
    eventually("the others erase it", || {
        !holds_secret(&cluster, 1) && !holds_secret(&cluster, 3)
    })
    .await;

    // Later writes go to the new file, which survives a crash.
    node.put("later", "").await;
    let written = cluster.node(1).log.root().0;
    eventually("the write is synced", || {
        node.log.status().position.index >= written
    })
    .await;
    let copy = test_cluster::copy(cluster.world.nodes[&2].dir.path());
    for leftover in ["log.redb.new", "segment.00000099"] {
        std::fs::write(copy.path().join(leftover), SECRET).unwrap();
    }
    cluster.world.stop(2).await;
    cluster.world.links.cut.lock().unwrap().insert(2);
    cluster.world.restart(2, copy).await;
    assert!(cluster.world.engine(2).status().position.index >= written);
    assert!(!holds_secret(&cluster, 2));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_follow_a_store_that_shrinks() {
    let cluster = with_deleted_secret(10_000).await;
    eventually("all erase it", || {
        (1..=3).all(|token| !holds_secret(&cluster, token))
    })
    .await;
    assert_eq!(cluster.node(3).keys("kept").await, ["kept"]);
    cluster.end().await;
}
