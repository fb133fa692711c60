//! Checks the dependencies between crates and on third-party crates, and which crates may do I/O.

use super::tree::{
    block, dependencies, folder, none, packages, read, root, rows, rust_files, short,
};
use std::collections::{BTreeMap, BTreeSet};

/// The crates without I/O.
const PURE: &[&str] = &[
    "input", "wire", "attest", "election", "ledger", "kv", "proof", "receipt", "volume", "index",
    "compose",
];

/// What a pure crate may use: arithmetic, text, signatures and ciphers, nothing that can reach the world.
const PURE_DEPENDENCIES: &[&str] = &[
    "anyhow",
    "base64",
    "bytes",
    "chacha20poly1305",
    "dcap-qvl",
    "ed25519-dalek",
    "encoding_rs",
    "hex",
    "hkdf",
    "humantime",
    "immutable-chunkmap",
    "k256",
    "minicbor",
    "miniz_oxide",
    "pem-rfc7468",
    "postcard",
    "ring",
    "secp256k1",
    "serde",
    "serde-saphyr",
    "serde_json",
    "sha2",
    "sha3",
    "strsim",
    "thiserror",
    "toml",
    "zeroize",
];

#[test]
fn crate_dependencies_follow_the_layer_order() {
    let arrows = block(&read("ARCHITECTURE.md"), "<!-- arrows -->").join("\n");
    let arrows = arrows.lines().map(|line| line.split_once('→').unwrap());
    let allowed: BTreeMap<_, Vec<_>> = arrows
        .map(|(from, to)| (from.trim(), to.split_whitespace().collect()))
        .collect();
    let mut faults = Vec::new();
    for package in packages() {
        let name = short(package["name"].as_str().unwrap()).to_owned();
        let Some(may) = allowed.get(name.as_str()) else {
            faults.push(format!("{name}: add it to the arrows in ARCHITECTURE.md"));
            continue;
        };
        for (target, _) in dependencies(&package, false)
            .iter()
            .filter(|(_, ours)| *ours)
        {
            if !may.contains(&short(target)) {
                faults.push(format!("{name} → {}", short(target)));
            }
        }
        // tests may stand on the simulated world and on pure crates; the root's tests on everything
        for (target, _) in dependencies(&package, true)
            .iter()
            .filter(|(_, ours)| *ours && name != "synod")
        {
            let target = short(target);
            if !["simulator", "devchain", "simulation", "testing", &name].contains(&target)
                && !PURE.contains(&target)
                && !may.contains(&target)
                // The volume's simulation commits through `kv`, which needs the log's state.
                && (name.as_str(), target) != ("volume", "log")
            {
                faults.push(format!("{name} (tests) → {target}: expected only the simulated world, {PURE:?} or {may:?}"));
            }
        }
    }
    none(
        "remove the dependency, or add its arrow to ARCHITECTURE.md and its reason to docs/design/decisions.md",
        &faults,
    );
}

#[test]
fn pure_crates_do_no_io() {
    // the words escape the lint: a unit struct by its full path, randomness re-exported by k256
    let words = [
        "OsRng",
        "SystemRandom",
        "getrandom",
        "thread_rng",
        "std::net::Tcp",
        "std::net::Udp",
        "std::fs",
        "std::process",
        "async fn",
    ];
    let mut faults = Vec::new();
    for package in packages() {
        let name = short(package["name"].as_str().unwrap()).to_owned();
        if !PURE.contains(&name.as_str()) {
            continue;
        }
        if folder(&package).join("clippy.toml").exists() {
            faults.push(format!(
                "{name}: remove its clippy.toml, because the root's rules apply to a pure crate"
            ));
        }
        for (dependency, ours) in dependencies(&package, false) {
            if !ours && !PURE_DEPENDENCIES.contains(&dependency.as_str()) {
                faults.push(format!(
                    "{name} → {dependency}: if it does no I/O, add it to PURE_DEPENDENCIES"
                ));
            }
        }
        let sources = rust_files().into_iter().filter(|(f, _)| {
            root().join(f).starts_with(folder(&package)) && !f.contains("/tests/")
        });
        for (file, text) in sources {
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            let found = words.iter().filter(|word| code.contains(**word));
            faults.extend(found.map(|word| format!("{file}: {word}")));
        }
    }
    none(
        "a pure crate has no clock, socket, file, task or randomness",
        &faults,
    );
}

#[test]
fn crates_that_do_io_explain_why_in_clippy_toml() {
    let mut faults = Vec::new();
    for package in packages() {
        let name = short(package["name"].as_str().unwrap()).to_owned();
        if name == "synod" || PURE.contains(&name.as_str()) {
            continue;
        }
        let text =
            std::fs::read_to_string(folder(&package).join("clippy.toml")).unwrap_or_default();
        if !text.starts_with("# ") {
            faults.push(format!(
                "{name}: expected a clippy.toml that opens with a comment, found {:?}",
                text.lines().next()
            ));
        }
        if package["manifest_path"]
            .as_str()
            .is_some_and(|p| !read_manifest(p).contains("[lints]\nworkspace = true"))
        {
            faults.push(format!(
                "{name}: expected '[lints] workspace = true' in its manifest"
            ));
        }
    }
    none(
        "whoever is not pure carries a clippy.toml with the reason",
        &faults,
    );
}

fn read_manifest(path: &str) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn rustls_with_ring_is_the_only_tls_stack() {
    let lock = read("Cargo.lock");
    let banned = [
        "aws-lc-rs",
        "aws-lc-sys",
        "openssl",
        "openssl-sys",
        "native-tls",
    ];
    let found: Vec<_> = banned
        .iter()
        .filter(|n| lock.contains(&format!("name = \"{n}\"\n")))
        .map(|n| (*n).to_owned())
        .collect();
    none("ring and rustls are the only TLS in Cargo.lock", &found);
}

/// Its patch releases change behaviour that Synod relies on.
#[test]
fn openraft_is_pinned_to_the_version_that_was_checked() {
    let manifest = read("Cargo.toml");
    let line = manifest.lines().find(|l| l.starts_with("openraft = "));
    let version = line.and_then(|l| l.split('"').nth(1)).unwrap_or_default();
    let is_checked =
        |it| read("docs/design/openraft.md").contains(&format!("pinned to version {it},"));
    assert!(
        version.strip_prefix('=').is_some_and(is_checked),
        "check each row of docs/design/openraft.md for {version:?}, and name that version there"
    );
}

#[test]
fn documented_dependencies_match_the_manifest() {
    let manifest = read("Cargo.toml");
    let table = manifest
        .split_once("[workspace.dependencies]\n")
        .unwrap()
        .1
        .split("\n[")
        .next()
        .unwrap();
    let lines = table
        .lines()
        .filter(|l| !l.starts_with('#') && !l.contains("path = \""));
    let used: BTreeSet<String> = lines
        .filter_map(|l| Some(l.split_once('=')?.0.trim().to_owned()))
        .collect();
    let told: BTreeSet<String> = rows(&read("docs/design/decisions.md"), "## Dependencies")
        .iter()
        .map(|row| row[0].trim_matches('`').to_owned())
        .collect();
    none(
        "each crate of [workspace.dependencies] has a line in docs/design/decisions.md",
        &used.difference(&told).cloned().collect::<Vec<_>>(),
    );
    none(
        "no line in docs/design/decisions.md speaks of a crate that left",
        &told.difference(&used).cloned().collect::<Vec<_>>(),
    );
}
