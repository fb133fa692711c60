//! Routes that a program adds get the same access rules and checks as the built-in ones.

use super::*;
use axum::extract::{Path, State};
use axum::http::Method;
use tokio::net::UnixStream;

fn extra() -> Vec<Route> {
    type Store = State<Arc<Mutex<String>>>;
    let read = async |State(store): Store| store.lock().unwrap().clone();
    let write =
        async |State(store): Store, Path(value): Path<String>| *store.lock().unwrap() = value;
    let store = Arc::new(Mutex::new("empty".to_owned()));
    vec![
        // This is below a public route, and must not inherit its rule.
        Route::new(
            Method::GET,
            "/members/{token}/note",
            read,
            Arc::clone(&store),
        )
        .query(&["format"]),
        Route::new(Method::PUT, "/note/{value}", write, store),
    ]
}

#[tokio::test]
async fn extra_routes_need_credentials_and_check_their_parameters() {
    let token = "s3cret".repeat(6);
    let bearer = format!("Authorization: Bearer {token}");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, memory) = (listener.local_addr().unwrap(), Memory::new());
    let (access, never) = (with_token(&token), std::future::pending());
    let serving = serve_node(listener, None, memory.clone(), extra(), None, access, never);
    let api = Api {
        memory,
        address,
        stop: None,
        serving: tokio::spawn(serving),
    };
    ask(&api, "GET /members/1/note", &[]).await.problem(401);
    ask(&api, "PUT /note/stolen", &[]).await.problem(401);
    assert_eq!(ask(&api, "PUT /note/hi", &[&bearer]).await.status, 200);
    let read = ask(&api, "GET /members/1/note?format=text", &[&bearer]).await;
    assert_eq!(read.body, "hi");
    ask(&api, "GET /members/1/note?other=1", &[&bearer])
        .await
        .problem(400);
    let wrong = ask(&api, "GET /note/hi", &[&bearer]).await;
    wrong.problem(405);
    assert!(wrong.head.contains("allow: put"), "{}", wrong.head);
    let listed = "PUT /counters/<name> /note/<value>";
    assert!(wrong.body.contains(listed), "{}", wrong.body);
}

#[tokio::test]
async fn the_control_socket_serves_extra_routes() {
    let dir = tempfile::tempdir().unwrap();
    let (socket, never) = (dir.path().join("control.sock"), std::future::pending());
    let serving = server::control::serve_node(&socket, Memory::new(), extra(), None, never);
    let serving = serving.await.unwrap();
    let request = b"GET /members/1/note HTTP/1.1\r\nConnection: close\r\n\r\n";
    let answer = speak(UnixStream::connect(&socket).await.unwrap(), request).await;
    assert_eq!(answer.body, "empty");
    serving.abort();
}
