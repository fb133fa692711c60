//! The bytes of the messages, compared with those of release 0.4.0.

use super::{Address, Query, Request, Source, Status};

#[test]
fn messages_keep_their_bytes() {
    let key = (None, 4);
    let deadlines = |source, after| Request::Deadlines {
        source,
        applied: 5,
        after,
    };
    let queries = vec![Query::KeepAlive(key), Query::TimeToLive(key)];
    let quotas = Request::CheckQuotas {
        shared_bytes: 6,
        all_apps_bytes: 7,
    };
    let in_namespace = [&[1, 1, 1][..], &[9; 20], &[8]].concat();
    for (request, released) in [
        (Request::Queries(queries), vec![0, 2, 0, 0, 8, 1, 0, 8]),
        (
            Request::Renewed(vec![(Some(Address([9; 20])), 4)]),
            in_namespace,
        ),
        (deadlines(Source::Leader, Some(key)), vec![2, 0, 5, 1, 0, 8]),
        (deadlines(Source::Voter, None), vec![2, 1, 5, 0]),
        (Request::Capacity(5), vec![3, 5]),
        (quotas, vec![4, 6, 7]),
    ] {
        assert_eq!(postcard::to_stdvec(&request).unwrap(), released);
    }
    let status = Status {
        revision: 1,
        ttl: 2,
    };
    assert_eq!(postcard::to_stdvec(&status).unwrap(), [2, 4]);
}
