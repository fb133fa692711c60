//! The audit refuses every key that it does not know.

use super::whole::make;
use super::*;

#[test]
fn an_unknown_key_is_refused_at_every_level_and_in_both_forms() {
    for (text, key) in [
        (
            file("pre_start: [{image: alpine, privileged: true}]"),
            "app: pre_start",
        ),
        (file("annotations: {a: b}"), "annotations"),
        (
            file("post_start: [{command: a, image: alpine}]"),
            "post_start: image",
        ),
        (
            file("deploy: {resources: {limits: {future: 1}}}"),
            "limits: future",
        ),
        (file("restart: {future: 1}"), "restart: future"),
        (file("networks: {default: {future: 1}}"), "default: future"),
        (
            file("volumes: [{type: tmpfs, target: /a, tmpfs: {future: 1}}]"),
            "tmpfs: future",
        ),
        (
            file("") + "networks: {default: {ipam: {config: [{future: 1}]}}}",
            "config: future",
        ),
        (
            file("configs: [c]") + "configs: {c: {content: a, template_driver: golang}}",
            "template_driver",
        ),
        (file("") + "jobs: {a: {image: alpine}}", "jobs"),
    ] {
        for made in [make(&text), made_with(&options(&[]), &text)] {
            let why = format!("{:#}", made.err().expect(&text));
            assert!(
                why.contains(&format!("{key}: the audit does not know")),
                "{why}"
            );
        }
    }
    let image = file("volumes: [{type: image, source: alpine, target: /a, read_only: true}]");
    assert!(refusal(&options(&[]), &image).contains("type of mount"));
    make(&file(
        "labels: {pre_start: a}\nhealthcheck: {test: a, x-note: {future: 1}}",
    ))
    .unwrap();
}
