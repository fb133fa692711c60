//! Checks that the Dockerfiles, the compose files and the anvil test filters refer to things that exist.

use super::tree::{block, none, packages, read};
use std::collections::BTreeSet;

#[test]
#[expect(
    clippy::too_many_lines,
    reason = "a table of what the two files must say"
)]
fn the_image_runs_the_binary_that_it_builds() {
    let dockerfile = read("Dockerfile");
    let lines = |word: &str| {
        dockerfile
            .lines()
            .filter(|l| l.starts_with(word))
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let [build] = &lines("RUN cargo build ")[..] else {
        panic!("Dockerfile: expected one 'RUN cargo build' line")
    };
    for option in [
        "--profile dist",
        "--locked",
        "--no-default-features",
        "--features tls",
        "--target x86_64-unknown-linux-gnu",
        "--bin synod",
    ] {
        assert!(
            build.contains(option),
            "Dockerfile: expected {option} in {build:?}"
        );
    }
    assert_eq!(lines("COPY --from="), ["COPY --from=build /image/ /"]);
    assert_eq!(lines("ENTRYPOINT"), ["ENTRYPOINT [\"/synod\", \"node\"]"]);
    assert_eq!(lines("USER"), ["USER 65532:65532"]);
    for file in ["Dockerfile", "simulator/Dockerfile"] {
        let text = read(file);
        let bases = text.lines().filter_map(|l| l.strip_prefix("ARG "));
        let bases = bases.filter(|l| l.contains("_IMAGE="));
        let moving = bases.filter(|l| !l.contains("@sha256:")).map(str::to_owned);
        let moving: Vec<_> = moving.collect();
        none("base images are named by digest", &moving);
    }

    let binaries = packages()
        .into_iter()
        .find(|p| p["name"] == "synod")
        .unwrap()["targets"]
        .clone();
    assert!(
        binaries
            .as_array()
            .unwrap()
            .iter()
            .any(|t| t["name"] == "synod" && t["kind"][0] == "bin"),
        "no binary synod in Cargo.toml"
    );
    let compose = read("app-compose.yaml");
    assert!(
        compose.contains("/synod@sha256:REPLACE-WITH-THE-DIGEST\""),
        "app-compose.yaml: expected the image by digest, as a literal"
    );
    let config = read("src/node/config/table.rs");
    let mut faults = Vec::new();
    for file in ["app-compose.yaml", "compose.yaml"] {
        let text = read(file);
        assert!(!text.contains('\t'), "{file}: a tab is no YAML");
        let names: BTreeSet<_> = text
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .filter(|word| {
                ["SYNOD_", "DS_", "DSTACK_"]
                    .iter()
                    .any(|p| word.starts_with(p))
            })
            .collect();
        assert!(names.len() >= 3, "{file}: found only {names:?}");
        let unknown = names
            .iter()
            .filter(|n| !config.contains(&format!("\"{n}\"")));
        faults.extend(unknown.map(|name| format!("{file}: {name}")));
    }
    none(
        "compose texts set only variables that src/node/config/table.rs lists",
        &faults,
    );
}

/// A name that no test begins with any more would find nothing, and nobody would notice.
#[test]
fn each_anvil_test_filter_matches_a_test() {
    let page = read("CONTRIBUTING.md");
    let commands = block(&page, "<!-- ci:anvil -->").join(" ");
    let (_, names) = commands.split_once(" -- ").expect("names of tests");
    let names: Vec<&str> = names.split_whitespace().collect();
    assert!(names.len() >= 5, "found only {names:?}");
    let missing = names.iter().filter(|name| {
        let (modules, test) = name.rsplit_once("::").expect("a module and a test");
        let text = read(&format!(
            "tests/processes/{}.rs",
            modules.replace("::", "/")
        ));
        // behind its attribute
        !text.contains(&format!("]\nasync fn {test}"))
    });
    let missing: Vec<String> = missing.map(|name| (*name).to_owned()).collect();
    none("each name finds a test of whole processes", &missing);
}
