//! Routes of the prototype that are not coming back: whoever reached the port spent the operator's money with
//! them. 410, whatever the method, with what does the same now.

use synod_api::errors::DROPPED;
use synod_api::problem::Problem;

const WHY: &str = "This route was removed because it let any client spend the operator's funds";

/// `/mint-nft`.
pub(super) async fn mint() -> Problem {
    gone(
        "The contract's owner mints tokens: run synod contract mint ADDRESS NAME, or call mintNodeAccess(to, name) \
         from any wallet.",
    )
}

/// `/register` and `/register-instance`.
pub(super) async fn register() -> Problem {
    gone(
        "A node registers itself at startup, once it has gas and the token's owner has adopted it (synod contract \
         adopt, or adopt(tokenId, wallet, instanceId) from any wallet). \"missing\" in GET /status shows what it \
         is waiting for and the command to run.",
    )
}

/// `/register-peer`.
pub(super) async fn register_peer() -> Problem {
    gone(
        "A node registers its endpoint at startup. To change it, restart the node with another --link-port, or \
         have the token's owner call setEndpoint(tokenId, endpoint). GET /members shows the endpoints.",
    )
}

fn gone(instead: &str) -> Problem {
    Problem::of(&DROPPED).detail(format!("{WHY}. {instead}"))
}
