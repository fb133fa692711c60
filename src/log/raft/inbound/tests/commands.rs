//! Entries and forwarded writes that no state machine accepts.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_is_appended_only_if_it_is_valid_and_canonical() {
    let (log, _fence, _dir) = seated_follower().await;
    // The tag, the number of commands, the author, and the counts.
    let body = |head: &[u8], counts: &[u8]| [head, &[7; 20], counts].concat();
    let offer = |body: &[u8]| {
        let (log_id, payload) = (id(1, 2), Payload::Normal(Entry::new(1, body)));
        offered(&log, vec![LogEntry { log_id, payload }], 1)
    };
    let genesis = crate::tests::entry(1, crate::tests::genesis(1).into());
    for (what, body) in [
        ("an unknown tag", body(&[4, 1], &[1, 1])),
        ("an empty batch", vec![3, 0]),
        ("an endless batch", vec![3, 0xff, 0xff, 0xff, 0x7f]),
        ("a truncated command", body(&[3, 1], &[2, 1])),
        ("a trailing byte", body(&[3, 1], &[1, 1, 0])),
        ("a redundant length", body(&[3, 0x81, 0], &[1, 1])),
        ("an invalid command", body(&[3, 1], &[0])),
        ("a truncated control entry", vec![0, 1]),
        ("a padded control entry", [genesis.body(), &[0]].concat()),
        ("no body", Vec::new()),
    ] {
        assert_eq!(offer(&body).await, "malformed", "{what}");
    }
    assert_eq!(log.status().position.index, 2, "nothing was appended");
    assert_eq!(offer(&body(&[3, 1], &[1, 1])).await, "Success");
    log.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_write_is_decoded_and_validated_before_it_is_queued() {
    let (log, _fence, _dir) = seated_follower().await;
    let up = |counts: &[u8]| Rest([&[7; 20], counts].concat());
    let write = |tag, is_traced, body| Rpc::Write {
        tag,
        is_traced,
        body,
    };
    let batch = |count: &[u8], write: Rest| Rpc::Writes {
        tag: Some(3),
        body: Rest([count, &write.0].concat()),
    };
    for (expected, rpc) in [
        ("malformed", batch(&[0], Rest(Vec::new()))),
        ("malformed", batch(&[2], up(&[1, 1]))),
        ("malformed", batch(&[1], up(&[0]))),
        (
            "malformed",
            batch(&[0x81, 8], Rest(up(&[1, 1]).0.repeat(1_025))),
        ),
        ("not_done", batch(&[1], up(&[1, 1]))),
        ("unknown", Rpc::MoreResults(7)),
        ("malformed", write(4, false, up(&[1, 1]))),
        ("malformed", write(3, false, up(&[0]))),
        ("malformed", write(3, false, up(&[1, 1, 0]))),
        ("malformed", write(3, true, up(&[1, 1]))),
        ("malformed", Rpc::UntaggedWrite(up(&[1, 1]))),
        // It is valid, but this node does not lead.
        ("not_done", write(3, false, up(&[1, 1]))),
    ] {
        let request = Request {
            rpc,
            ..append(1, None, None, vec![], None)
        };
        assert_eq!(say(&log, &request).await, expected);
    }
    log.close().await;
}
