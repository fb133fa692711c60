//! Keystores, passwords, amounts and node addresses, as people save and type them.

use crate::support::{SYNOD, World};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::path::Path;
use synod_devchain::DEV_KEYS;
use tokio::process::Command;

const PASSWORD: &str = " \"Correct Horse\" ";
/// The account of the private key 1, which the keystores hold.
const ACCOUNT: &str = "0x7e5f4552091a69125d5dfcb7b8c2659029395bdf";
/// Ciphertext and MAC under [`PASSWORD`].
const ENCRYPTED: [&str; 2] = [
    "8164e84ab38da670293b515592bbe42a04eb1f8fed987ee42b89418f33558025",
    "cd2dd626aa81e592a2a76e05d89f95d3f08d11e77354d217edb4f9454883e1c9",
];
/// Ciphertext and MAC under a byte order mark followed by [`PASSWORD`].
const ENCRYPTED_WITH_BOM: [&str; 2] = [
    "1b90a81ffb6b84603991f2e9f3599292ccc07659c5dbf62baf1245952f8f7058",
    "118f5ace5e7db280b2e3dda83f40cdd7a28ac29222032c6a15c9ca8c3cd316a9",
];

/// Runs `synod` with the world's directory as `HOME`, and checks its exit code and one phrase of its output.
async fn expect(world: &World, args: &[&str], code: i32, phrase: &str) -> Result<()> {
    let mut command = Command::new(SYNOD);
    command.args(args).env_clear().env("HOME", world.dir.path());
    command.env("SYNOD_RPC", world.rpc.url());
    command.env("SYNOD_CONTRACT", world.contract.to_string());
    command.env("SYNOD_KEY", hex::encode(DEV_KEYS[0]));
    let output = command.output().await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && text.contains(phrase),
        "{args:?}: expected code {code} and {phrase:?}, found {}: {text}",
        output.status
    );
    ensure!(!text.contains("Horse"), "the password was printed: {text}");
    Ok(())
}

/// A keystore in the layout of ethers 6, with minimal scrypt cost.
fn keystore([ciphertext, mac]: [&str; 2]) -> Value {
    json!({
        "address": &ACCOUNT[2..],
        "id": "00000000-0000-4000-8000-000000000000",
        "version": 3,
        "Crypto": {
            "cipher": "aes-128-ctr",
            "cipherparams": { "iv": "11".repeat(16) },
            "ciphertext": ciphertext,
            "kdf": "scrypt",
            "kdfparams": { "salt": "22".repeat(32), "n": 2, "dklen": 32, "p": 1, "r": 8 },
            "mac": mac,
        },
    })
}

/// The text as saved on Unix, and on Windows as UTF-8, UTF-8 with a byte order mark, and UTF-16.
fn encodings(text: &str) -> [Vec<u8>; 4] {
    let crlf = text.replace('\n', "\r\n");
    let marked = format!("\u{feff}{crlf}");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into(), crlf.into(), marked.into(), utf16]
}

fn save(home: &Path, keystore: impl AsRef<[u8]>, password: impl AsRef<[u8]>) -> Result<()> {
    std::fs::write(home.join("key.json"), keystore)?;
    Ok(std::fs::write(home.join("password.txt"), password)?)
}

#[tokio::test]
async fn keystores_and_password_files_open_in_every_encoding() -> Result<()> {
    let world = World::new(1).await?;
    let home = world.dir.path();
    let fund = ["contract", "fund", ACCOUNT, "--value", "0.1 ETH", "--yes"];
    expect(&world, &fund, 0, "send 0.1 ether").await?;
    let to = format!("0x{}", "11".repeat(20));
    let key = [
        "--keystore",
        "~/key.json",
        "--password-file",
        "~/password.txt",
    ];
    let pay = [&["contract", "fund", &to, "--yes"][..], &key].concat();

    let file = format!("{:#}\n", keystore(ENCRYPTED));
    let passwords = encodings(&format!("{PASSWORD}\n"));
    for (file, password) in encodings(&file).into_iter().zip(passwords) {
        save(home, file, password)?;
        expect(&world, &pay, 0, ACCOUNT).await?;
    }

    // This key's password starts with a byte order mark. Only the first mark of a file is removed.
    let with_bom = keystore(ENCRYPTED_WITH_BOM).to_string();
    save(home, with_bom, format!("\u{feff}\u{feff}{PASSWORD}\n"))?;
    expect(&world, &pay, 0, ACCOUNT).await?;

    for wrong in [
        format!(" {PASSWORD}"),
        format!("'{PASSWORD}'"),
        PASSWORD.to_lowercase(),
    ] {
        save(home, &file, wrong)?;
        expect(&world, &pay, 1, "password is wrong").await?;
    }

    for amount in ["1,000", "0,5"] {
        let fund = ["contract", "fund", &to, "--yes", "--value", amount];
        expect(&world, &fund, 2, "ambiguous").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_reached_by_host_and_port_or_by_its_pinned_tls_key() -> Result<()> {
    let mut world = World::new(1).await?;
    let tls = ["--http-tls", "self"].map(str::to_owned);
    world.nodes[0].args.extend(tls);
    world.run().await?;
    let address = format!("localhost:{}", world.node(1).http);
    let https = format!("https://{address}");
    let evidence = world.get(1, "/evidence").await?;
    let pin = evidence["tls_spki"].as_str().context("tls_spki")?;
    let other_pin = "07".repeat(32);

    for (node, options) in [(&address, &[][..]), (&https, &["--tls-pin", pin])] {
        let counter = format!("{node}/counter");
        for (args, code, phrase) in [
            (&["status", node][..], 0, "(this node)"),
            (&["members", node], 0, "node1"),
            (&["health", node], 0, "node 1: "),
            (&["check", "--read-only", node], 0, "1 reachable"),
            (&["statement", "--node", node], 0, "balance"),
            (
                &["request", "--token", "1", "get", &counter],
                0,
                "\"value\"",
            ),
            // the node accepts the signature, and has nothing to recover from
            (
                &["recover", "--yes", "--token", "1", "--node", node],
                1,
                "409 Conflict",
            ),
        ] {
            expect(&world, &[args, options].concat(), code, phrase).await?;
        }
    }

    expect(
        &world,
        &["status", &https],
        1,
        "--tls-pin \"$(jq -r .tls_spki",
    )
    .await?;
    let wrong = ["status", &https, "--tls-pin", &other_pin];
    expect(&world, &wrong, 1, "does not match --tls-pin").await?;
    // a pin makes an address without a scheme https
    let wrong = ["status", &address, "--tls-pin", &other_pin];
    expect(&world, &wrong, 1, "does not match --tls-pin").await?;

    // The question comes only after the checks.
    for (level, token, phrase) in [
        ("2", "2", "is a different node"),
        ("200", "1", "support only feature level"),
        ("2", "1", "no terminal to confirm on"),
    ] {
        let raise = [
            "upgrade", "--raise", level, "--token", token, "--node", &address,
        ];
        expect(&world, &raise, 1, phrase).await?;
    }

    let leave = ["leave", "--yes", "--token", "1", "--node", &address];
    expect(&world, &leave, 0, "").await?;
    ensure!(world.chain.view().await?.members.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misplaced_api_token_is_not_printed_and_the_error_names_its_option() -> Result<()> {
    let mut world = World::new(1).await?;
    let token = "Correct-Horse-0123456789-0123456789-abc";
    world.nodes[0]
        .args
        .extend(["--http-token", token].map(str::to_owned));
    world.run().await?;
    let node = format!("localhost:{}", world.node(1).http);
    let save = ["snapshot", "save", "~/backup", "--node", &node];
    let misplaced = [&save[..], &["--token", token]].concat();
    expect(&world, &misplaced, 2, "--http-token file:PATH").await?;
    expect(&world, &save, 1, "--http-token file:PATH").await
}
