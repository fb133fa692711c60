//! An HTTP write that is authorized by a wallet's signature instead of an API token (EIP-712, in the ballots' domain).
//! To prevent replay, it covers the chain, contract, node, incarnation, method, path, body, deadline and nonce.

use crate::ballot::{Domain, keccak, word};
use crate::ids::{Incarnation, Token};

/// The signed fields of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The node that the request is for.
    pub token: Token,
    /// That node's incarnation, or 0 before it has registered.
    pub incarnation: Incarnation,
    /// The HTTP method, such as `POST`.
    pub method: &'a str,
    /// The path and query, as sent.
    pub path: &'a str,
    /// The body, as sent.
    pub body: &'a [u8],
    /// Unix seconds. A node refuses a deadline that has passed or is too far ahead.
    pub deadline: u64,
    /// A random value that distinguishes otherwise identical requests.
    pub nonce: [u8; 32],
}

/// The EIP-712 type string. Wallets are given the same fields.
pub const REQUEST_TYPE: &str = "Request(uint256 tokenId,uint64 incarnation,string method,string path,bytes body,uint64 deadline,bytes32 nonce)";

impl Domain {
    /// The digest that the client signs.
    pub fn request_digest(&self, request: &Request<'_>) -> [u8; 32] {
        self.typed(keccak(&[
            &keccak(&[REQUEST_TYPE.as_bytes()]),
            &word(request.token.0),
            &word(request.incarnation.0),
            &keccak(&[request.method.as_bytes()]),
            &keccak(&[request.path.as_bytes()]),
            &keccak(&[request.body]),
            &word(request.deadline),
            &request.nonce,
        ]))
    }
}
