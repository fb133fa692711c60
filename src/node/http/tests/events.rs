//! `GET /events` as a browser uses it: streaming, resuming after a disconnect, and shutdown.

use super::*;
use crate::observe::events::{LISTENERS_MAX, Subject};

/// A stream whose head has been read.
struct Heard {
    stream: TcpStream,
    text: String,
}

impl Heard {
    async fn begin(api: &Api, header: &str) -> Self {
        let mut stream = TcpStream::connect(api.address).await.unwrap();
        let request =
            format!("GET /events HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{header}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let text = String::new();
        let mut heard = Self { stream, text };
        let head = heard.until("\r\n\r\n").await.to_lowercase();
        for part in [
            "http/1.1 200",
            "content-type: text/event-stream",
            "cache-control: no-store",
        ] {
            assert!(head.contains(part), "{part}: {head}");
        }
        heard
    }

    /// Everything up to this, which may end inside of a chunk.
    async fn until(&mut self, end: &str) -> String {
        loop {
            if let Some(at) = self.text.find(end) {
                let behind = self.text.split_off(at + end.len());
                return std::mem::replace(&mut self.text, behind);
            }
            let mut more = [0; 4096];
            let read = tokio::time::timeout(SOON, self.stream.read(&mut more));
            let len = read.await.expect("more in time").unwrap();
            assert!(len > 0, "the end, and no {end:?} in {:?}", self.text);
            self.text
                .push_str(std::str::from_utf8(&more[..len]).unwrap());
        }
    }

    /// It ends as an answer should, with an empty chunk.
    async fn ends(mut self) {
        let mut rest = self.text.into_bytes();
        let end = tokio::time::timeout(SOON, self.stream.read_to_end(&mut rest));
        end.await.expect("an end in time").unwrap();
        assert!(rest.ends_with(b"0\r\n\r\n"), "{rest:?}");
    }
}

fn count(api: &Api, value: u64) {
    let body = json!({ "value": value });
    api.memory.events.tell(3, Subject::Counter, &body);
}

#[tokio::test]
async fn events_stream_and_resume_without_a_gap() {
    let api = api().await;
    let mut heard = Heard::begin(&api, "").await;
    for value in 1..=3 {
        count(&api, value);
        let event = format!("id: 3-{value}\nevent: counter\ndata: {{\"value\":{value}}}\n\n");
        heard.until(&event).await;
    }
    drop(heard);
    count(&api, 4);
    let mut back = Heard::begin(&api, "Last-Event-ID: 3-3\r\n").await;
    let missed = back.until("data: {\"value\":4}").await;
    assert!(
        missed.contains("id: 3-4\n") && !missed.contains("reset"),
        "{missed}"
    );
    let mut stranger = Heard::begin(&api, "Last-Event-ID: 2-3\r\n").await;
    let told = stranger.until("data: {\"value\":4}").await;
    assert!(told.contains("event: reset\ndata: {}\n\n"), "{told}");
    // what he never reads goes by
    let much = "x".repeat(1 << 18);
    for _ in 0..8 {
        api.memory.events.tell(3, Subject::Line, &much);
    }
    stranger.ends().await;
}

/// On a real chain whoever is on this machine may listen, and may write nothing.
#[tokio::test]
async fn untrusted_text_in_events_is_sent_only_to_writers() {
    let real = Access {
        open: false,
        ..open_here(&[])
    };
    for (access, state, hears_lines) in [(open_here(&[]), "whole", true), (real, "ours", false)] {
        let api = api_for(access).await;
        let events = &api.memory.events;
        events.publish_by_reader(3, Subject::State, &"whole", &"ours");
        let mut heard = Heard::begin(&api, "").await;
        let greeting = format!("event: state\ndata: \"{state}\"\n\n");
        heard.until(&greeting).await;
        events.tell(3, Subject::Line, &"a line");
        count(&api, 1);
        let told = heard.until("data: {\"value\":1}").await;
        assert_eq!(told.contains("a line"), hears_lines, "{told}");
    }
}

#[tokio::test]
async fn listeners_are_bounded_and_shutdown_ends_their_streams() {
    let mut api = api().await;
    let mut all = Vec::new();
    for _ in 0..LISTENERS_MAX {
        all.push(Heard::begin(&api, "").await);
    }
    let refused = ask(&api, "GET /events", &[]).await;
    assert!(refused.head.contains("retry-after: "), "{}", refused.head);
    refused.problem(503);
    assert_eq!(ask(&api, "GET /status", &[]).await.status, 200);
    api.stop.take().unwrap().send(()).unwrap();
    for heard in all {
        heard.ends().await;
    }
    api.serving.await.unwrap().unwrap();
}
