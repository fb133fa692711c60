//! EIP-712 messages as JSON for `eth_signTypedData_v4`. A wallet derives from it the digest that the contract and the
//! node verify.

use serde_json::{Value, json};
use synod_node::identity::adoption::Asked;
use synod_wire::Request;
use synod_wire::ballot::Domain;

/// An adoption for a cold wallet to sign. Numbers are strings, so that wallets do not round them.
pub(super) fn adoption(domain: &Domain, asked: &Asked) -> Value {
    let named = fields(&[
        ("tokenId", "uint256"),
        ("wallet", "address"),
        ("instanceId", "address"),
        ("adoptionNumber", "uint64"),
    ]);
    let message = json!({
        "tokenId": asked.token.0.to_string(),
        "wallet": asked.wallet.to_string(),
        "instanceId": asked.instance_id.to_string(),
        "adoptionNumber": asked.number.to_string(),
    });
    typed(domain, "Adoption", &named, &message)
}

/// An owner's request to a node, for a cold wallet to sign.
pub(super) fn request(domain: &Domain, request: &Request<'_>) -> Value {
    let named = fields(&[
        ("tokenId", "uint256"),
        ("incarnation", "uint64"),
        ("method", "string"),
        ("path", "string"),
        ("body", "bytes"),
        ("deadline", "uint64"),
        ("nonce", "bytes32"),
    ]);
    let message = json!({
        "tokenId": request.token.0.to_string(),
        "incarnation": request.incarnation.0.to_string(),
        "method": request.method,
        "path": request.path,
        "body": format!("0x{}", hex::encode(request.body)),
        "deadline": request.deadline.to_string(),
        "nonce": format!("0x{}", hex::encode(request.nonce)),
    });
    typed(domain, "Request", &named, &message)
}

fn typed(domain: &Domain, name: &str, named: &Value, message: &Value) -> Value {
    json!({
        "types": {
            "EIP712Domain": fields(&[("name", "string"), ("version", "string"), ("chainId", "uint256"), ("verifyingContract", "address")]),
            name: named,
        },
        "primaryType": name,
        "domain": {
            "name": "Synod", "version": "1",
            "chainId": domain.chain_id, "verifyingContract": domain.contract.to_string(),
        },
        "message": message,
    })
}

fn fields(named: &[(&str, &str)]) -> Value {
    let field = |(name, kind): &(&str, &str)| json!({ "name": name, "type": kind });
    named.iter().map(field).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::request::REQUEST_TYPE;
    use synod_wire::{Address, Incarnation, Token};

    #[test]
    fn wallet_is_shown_the_type_that_the_node_verifies() {
        let domain = Domain {
            chain_id: 1,
            contract: Address([1; 20]),
        };
        let asked = Request {
            token: Token(2),
            incarnation: Incarnation(3),
            method: "POST",
            path: "/leave",
            body: b"{}",
            deadline: 4,
            nonce: [5; 32],
        };
        let shown = request(&domain, &asked);
        let fields = shown["types"]["Request"].as_array().expect("its fields");
        let text = |field: &Value, key: &str| field[key].as_str().unwrap_or_default().to_owned();
        let listed: Vec<String> = fields
            .iter()
            .map(|field| format!("{} {}", text(field, "type"), text(field, "name")))
            .collect();
        assert_eq!(format!("Request({})", listed.join(",")), REQUEST_TYPE);
        assert_eq!(shown["message"]["body"], "0x7b7d");
    }
}
