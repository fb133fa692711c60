//! The web console's files and headers, and the routes that exist for it. `tests/browser` tests it in a browser.

use super::*;
use crate::console::{FILES, PAGE};

#[tokio::test]
async fn every_file_is_served_under_a_policy_without_inline_or_foreign_code() {
    let api = api().await;
    let files = FILES
        .iter()
        .map(|(name, text)| (format!("/console/{name}"), *text));
    for (path, text) in files.chain([("/".to_owned(), PAGE)]) {
        let answer = ask(&api, &format!("GET {path}"), &[]).await;
        assert_eq!((answer.status, answer.body.as_str()), (200, text), "{path}");
        let kind = match path.rsplit_once('.') {
            Some((_, "js")) => "javascript",
            Some((_, "css")) => "css",
            _ => "html",
        };
        for part in [
            &format!("content-type: text/{kind}; charset=utf-8"),
            "x-content-type-options: nosniff",
            "cross-origin-opener-policy: same-origin",
            "content-security-policy: default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self';",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
            "require-trusted-types-for 'script'",
        ] {
            assert!(answer.head.contains(part), "{part}: {}", answer.head);
        }
        assert!(!answer.head.contains("unsafe"), "{}", answer.head);
    }
    for unknown in ["types.js", "index.html", "..%2fconsole.rs", "%ff"] {
        let line = format!("GET /console/{unknown}");
        ask(&api, &line, &[]).await.problem(404);
    }
}

#[test]
fn the_embedded_files_are_those_that_the_page_loads() {
    let mut loaded = BTreeSet::new();
    let mut add = |text: &'static str, before: &str| {
        let names = text.split(before).skip(1);
        loaded.extend(names.filter_map(|rest| rest.split('"').next()));
    };
    add(PAGE, "=\"/console/");
    FILES.iter().for_each(|(_, text)| add(text, " from \"./"));
    // Only comments import it.
    assert!(loaded.remove("types.js"));
    assert_eq!(loaded, FILES.iter().map(|(name, _)| *name).collect());
}

#[tokio::test]
async fn the_status_says_whether_the_credentials_allow_writes() {
    let token = "s3cret".repeat(6);
    let api = api_for(with_token(&token)).await;
    for (sent, allowed) in [(token.clone(), true), (format!("{token}x"), false)] {
        let header = format!("Authorization: Bearer {sent}");
        let status = ask(&api, "GET /status", &[&header]).await.json();
        assert_eq!(status["can_write"], allowed);
    }
}

#[tokio::test]
async fn cross_site_navigation_reaches_only_the_console_page() {
    let api = api().await;
    let from = async |line: &str, mode: &str, place: &str| {
        let (mode, place) = (
            format!("Sec-Fetch-Mode: {mode}"),
            format!("Sec-Fetch-Dest: {place}"),
        );
        let site = "Sec-Fetch-Site: cross-site";
        ask(&api, line, &[site, &mode, &place]).await.status
    };
    assert_eq!(from("GET /", "navigate", "document").await, 200);
    for (line, mode, place) in [
        ("GET /", "navigate", "iframe"),
        ("GET /", "no-cors", "document"),
        ("GET /", "cors", "empty"),
        ("POST /", "navigate", "document"),
        ("GET /status", "navigate", "document"),
        ("POST /increment", "navigate", "document"),
    ] {
        assert_eq!(from(line, mode, place).await, 403, "{line} {mode} {place}");
    }
}

#[tokio::test]
async fn a_members_verdict_opens_to_each_comparison() {
    let api = api().await;
    let answer = ask(&api, "GET /members/1/verdict", &[]).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    let verdict = answer.json();
    assert_eq!(keys(&verdict), ["checks", "evidence", "token_id"]);
    assert_eq!(
        verdict["checks"],
        json!([{ "part": "guest", "name": "compose hash", "expected": "ab", "found": "ef", "outcome": "failed" }])
    );
    for nobody in ["2", "x", "-1", "%ff", "18446744073709551616"] {
        let path = format!("GET /members/{nobody}/verdict");
        let problem = ask(&api, &path, &[]).await.problem(404);
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("/members"), "{detail}");
    }
    let line = "POST /members/1/verdict";
    ask(&api, line, &[]).await.problem(405);
}
