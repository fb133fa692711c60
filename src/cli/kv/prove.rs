//! `synod kv get --prove`: fetches the receipt of a signed read.

use crate::args::{flag, switch};
use crate::receipt;
use anyhow::{bail, ensure};
use clap::{Arg, ArgMatches};
use rand_core::{OsRng, RngCore};
use synod_api::client::{Client, Method};
use synod_command::keys::Keys;
use synod_command::parse::hash;
use synod_proof::{Operation, ReadRequest};
use synod_wire::Hash;

pub(super) fn options() -> [Arg; 3] {
    let nonce = "32 bytes from whoever will verify the receipt, which prove that it is fresh [default: random]";
    [
        switch(
            "prove",
            "Print a receipt that proves the value, its absence or all keys of the prefix",
        ),
        flag("nonce", "HEX", nonce)
            .value_parser(hash)
            .requires("prove")
            .conflicts_with("rev"),
        receipt::output_option().requires("prove"),
    ]
}

pub(super) async fn run(
    args: &ArgMatches,
    client: Client,
    keys: &Keys,
    revision: i64,
) -> anyhow::Result<()> {
    let (key, range_end) = keys.bounds();
    let mut request = ReadRequest::new(key, range_end, Hash::ZERO);
    match args.get_one("nonce") {
        Some(nonce) => request.nonce = *nonce,
        None => OsRng.fill_bytes(&mut request.nonce.0),
    }
    request.revision = revision.cast_unsigned();
    request.keys_only = args.get_flag("keys-only");
    let body = serde_json::to_string(&request)?;
    let receipt = receipt::fetch(client, Method::POST, "reads", &body).await?;
    let read = match &receipt.proof.operation {
        Operation::Read(read) if read.request == request => read,
        _ => bail!("the node answered another request, so this may be a replay. Ask another node"),
    };
    ensure!(
        !read.more,
        "only the first {} keys fit into one signed read, so no receipt was written. Use a longer prefix or \
         --keys-only, or read pages with POST /receipts/reads",
        read.count
    );
    receipt::write(args, &receipt)
}
