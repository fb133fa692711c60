//! What stock clients send and expect: the forms of JSON, the member list and gRPC's health checks.

use super::*;
use crate::pb::health::{HealthRequest, HealthResponse};

#[test]
fn json_numbers_may_have_any_form_but_are_never_rounded() {
    let lease = |text| {
        serde_json::from_str::<pb::PutRequest>(&format!(r#"{{"lease":{text}}}"#))
            .ok()
            .map(|it| it.lease)
    };
    for text in ["1500", "1500.0", "1.5e3", r#""1.50E+3""#, r#""15000e-1""#] {
        assert_eq!(lease(text), Some(1_500), "{text}");
    }
    assert_eq!(lease(r#""-9.223372036854775807e18""#), Some(-i64::MAX));
    for text in [
        "1e-1",
        "9007199254740993.0",
        r#""1e19""#,
        r#""1e2147483647""#,
        r#"".-5e2""#,
        r#""""#,
    ] {
        assert_eq!(lease(text), None, "{text}");
    }
}

#[test]
fn json_bytes_may_use_either_alphabet_with_or_without_padding() {
    for text in ["+/8=", "+/8", "-_8=", "-_8", "+/\r\n8=\n"] {
        let range = json!({"rangeEnd": text, "sortOrder": "2", "limit": null});
        let range: pb::RangeRequest = serde_json::from_value(range).unwrap();
        assert_eq!(
            (&range.range_end[..], range.sort_order),
            (&[0xfb, 0xff][..], 2)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_member_list_keeps_a_client_on_tls_under_either_prefix() {
    let cluster = Cluster::start().await;
    for (request, url) in [
        (Request::post("/v3beta/cluster/member/list"), "http://node"),
        (
            Request::post("/v3/cluster/member/list").extension(Encrypted),
            "https://node",
        ),
    ] {
        let request = request.header("host", "node").body(Body::empty()).unwrap();
        assert!(Etcd::accepts(&request));
        let (_, list) = parse(cluster.node(1).http(request).await).await;
        assert_eq!(list["members"][0]["clientURLs"], json!([url]));
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_health_follows_the_node() {
    let cluster = Cluster::with(|it| it.leader_timeout = Duration::ZERO).await;
    let node = cluster.node(2);
    let check = async |service: &str| {
        let request = HealthRequest {
            service: service.to_owned(),
        };
        let response = node
            .grpc::<HealthRequest, HealthResponse>("/grpc.health.v1.Health/Check", request)
            .await;
        response.map(|it| it.status).map_err(|why| why.code())
    };
    node.put("a", "").await;
    assert_eq!(check("other").await, Err(Code::NotFound));
    let (mut client, path) = (
        tonic::client::Grpc::new(node.clone()),
        "/grpc.health.v1.Health/Watch",
    );
    let watch = client.server_streaming(
        tonic::Request::new(HealthRequest::default()),
        path.parse().unwrap(),
        ProstCodec::default(),
    );
    let mut watch: Streaming<HealthResponse> = watch.await.unwrap().into_inner();
    for (leader, status) in [(1, 1), (0, 2), (1, 1)] {
        cluster.announce(leader);
        assert_eq!(
            within(watch.message()).await.unwrap().unwrap().status,
            status
        );
        assert_eq!(check("").await, Ok(status));
    }
    cluster.end().await;
    assert_eq!(within(watch.message()).await.unwrap().unwrap().status, 2);
    assert_eq!(
        within(watch.message()).await.unwrap_err().code(),
        Code::Unavailable
    );
}
