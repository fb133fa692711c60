//! What the owners of the contract and of tokens decide by transaction: priced first (`price`), then taken (`decide`).
#![allow(non_snake_case)] // fields are named as in the contract

use crate::read::Chain;
use crate::write::price::{Cost, cost};
use crate::write::{Request, Sent, Wallet, sent};
use crate::{ChainError, abi, convert};
use alloy::primitives::TxKind;
use alloy::sol_types::SolCall;
use synod_wire::{Address, Hash, Token};

/// One decision. The contract says who may take it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// A new token; by the contract's owner, or by anybody while minting is open.
    Mint {
        /// Its holder.
        to: Address,
        /// 1 to 64 printable bytes.
        name: String,
        /// Exactly the price; nothing for the contract's owner.
        price_wei: u128,
    },
    /// This wallet of this instance may register the token; by the token's owner.
    Adopt {
        /// Which token.
        token: Token,
        /// The node's.
        wallet: Address,
        /// The node's.
        instance_id: Address,
        /// First gas, handed on to the wallet.
        gas_wei: u128,
    },
    /// A plain payment, such as gas for a node.
    Pay {
        /// To whom.
        to: Address,
        /// How much.
        wei: u128,
    },
    /// Sell or give away a token; by its owner.
    Transfer {
        /// Who has it.
        from: Address,
        /// Who gets it.
        to: Address,
        /// Which.
        token: Token,
    },
    /// End a registration; by the node, the token's owner or the contract's.
    Deactivate(Token),
    /// Whether everybody may mint, and for how many wei.
    Minting {
        /// Everybody, or the contract's owner alone.
        open: bool,
        /// Exactly this much for a token.
        price_wei: u128,
    },
    /// What was paid for tokens goes to this account.
    Withdraw(Address),
    /// The token is burnt, with every right that it has.
    Revoke(Token),
    /// The registration of a member whose time is over ends; by anybody.
    Expire(Token),
    /// Another app's code may register.
    AllowApp(Address),
    /// The KMS may give keys to code with this compose text.
    AllowCompose(Hash),
    /// The KMS may give keys to machines with this image.
    AllowImage(Hash),
    /// Which machines may boot at all.
    Platform {
        /// Whatever the device; else only listed ones.
        any_device: bool,
        /// Only with an up-to-date TCB.
        tcb_up_to_date: bool,
    },
    /// First step to another KMS root.
    ProposeRoot(Address),
    /// Second step: every node has to register again.
    AcceptRoot(Address),
    /// A token's owner votes about the leader.
    Vote {
        /// Whose vote.
        token: Token,
        /// About whom: the leader, or in a vacancy the last one.
        target: Token,
        /// Against him; else for him, which takes a vote against him back.
        no_confidence: bool,
    },
    /// Where a registered node is reached, `host:port`; by its wallet or its token's owner.
    Endpoint {
        /// Which node.
        token: Token,
        /// At most 256 bytes.
        endpoint: String,
    },
}

impl Decision {
    /// The contract's function, and the whole call.
    #[expect(clippy::too_many_lines, reason = "a table of contents")]
    fn encoded(&self) -> (&'static str, Vec<u8>) {
        let address = |address: &Address| convert::to_address(*address);
        let id = |token: &Token| convert::to_id(*token);
        match self {
            Self::Mint { to, name, .. } => {
                let (to, name) = (address(to), name.clone());
                call("mintNodeAccess", &abi::mintNodeAccessCall { to, name })
            }
            Self::Adopt {
                token,
                wallet,
                instance_id,
                ..
            } => {
                let adopt = abi::adoptCall {
                    tokenId: id(token),
                    wallet: address(wallet),
                    instanceId: address(instance_id),
                };
                call("adopt", &adopt)
            }
            Self::Pay { .. } => ("pay", Vec::new()),
            Self::Transfer { from, to, token } => {
                let transfer = abi::transferFromCall {
                    from: address(from),
                    to: address(to),
                    tokenId: id(token),
                };
                call("transferFrom", &transfer)
            }
            Self::Deactivate(token) => {
                call("deactivate", &abi::deactivateCall { tokenId: id(token) })
            }
            Self::Minting { open, price_wei } => {
                let price = *price_wei;
                call("setMinting", &abi::setMintingCall { open: *open, price })
            }
            Self::Withdraw(to) => call("withdraw", &abi::withdrawCall { to: address(to) }),
            Self::Revoke(token) => call("revoke", &abi::revokeCall { tokenId: id(token) }),
            Self::Expire(token) => call("expire", &abi::expireCall { tokenId: id(token) }),
            Self::AllowApp(app) => {
                let (appId, allowed) = (address(app), true);
                call("setApp", &abi::setAppCall { appId, allowed })
            }
            Self::AllowCompose(hash) => {
                let composeHash = hash.0.into();
                call("addComposeHash", &abi::addComposeHashCall { composeHash })
            }
            Self::AllowImage(hash) => {
                let osImageHash = hash.0.into();
                call("addOsImageHash", &abi::addOsImageHashCall { osImageHash })
            }
            Self::Platform {
                any_device,
                tcb_up_to_date,
            } => {
                let (anyDevice, tcbUpToDate) = (*any_device, *tcb_up_to_date);
                let rule = abi::setPlatformRuleCall {
                    anyDevice,
                    tcbUpToDate,
                };
                call("setPlatformRule", &rule)
            }
            Self::ProposeRoot(root) => {
                let root = address(root);
                call("proposeKmsRoot", &abi::proposeKmsRootCall { root })
            }
            Self::AcceptRoot(root) => {
                let root = address(root);
                call("acceptKmsRoot", &abi::acceptKmsRootCall { root })
            }
            Self::Vote {
                token,
                target,
                no_confidence,
            } => {
                let vote = abi::castVoteOfCall {
                    tokenId: id(token),
                    target: id(target),
                    noConfidence: *no_confidence,
                };
                call("castVoteOf", &vote)
            }
            Self::Endpoint { token, endpoint } => {
                let (tokenId, endpoint) = (id(token), endpoint.clone());
                call("setEndpoint", &abi::setEndpointCall { tokenId, endpoint })
            }
        }
    }
}

fn call(function: &'static str, call: &impl SolCall) -> (&'static str, Vec<u8>) {
    (function, call.abi_encode())
}

impl Decision {
    /// What goes along.
    pub fn value_wei(&self) -> u128 {
        match self {
            Self::Mint { price_wei: wei, .. }
            | Self::Adopt { gas_wei: wei, .. }
            | Self::Pay { wei, .. } => *wei,
            _ => 0,
        }
    }

    pub(crate) fn request(&self, chain: &Chain) -> Request {
        let (function, input) = self.encoded();
        let to = match self {
            Self::Pay { to, .. } => *to,
            _ => chain.contract(),
        };
        Request {
            function,
            to: TxKind::Call(convert::to_address(to)),
            value_wei: self.value_wei(),
            input: input.into(),
            replaces_pending: false,
        }
    }
}

/// Anything that an owner can send. [`Decision`] is exhaustive, so further kinds go here.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// One of the decisions.
    Decision(Decision),
    /// Takes a compose hash off the list, at once.
    RemoveCompose(Hash),
    /// Takes an image hash off the list, at once.
    RemoveImage(Hash),
    /// Sets the delay of `isAppAllowed`, in seconds. A contract of release 0.1.0 reverts.
    SetDelay(u32),
    /// Lists a processor, by the SHA-256 of its PPID.
    AllowDevice(Hash),
    /// Takes a processor off the list.
    RemoveDevice(Hash),
    /// Registers the membership contract as an app with this KMS contract.
    RegisterWithKms(Address),
}

impl From<&Decision> for Action {
    fn from(decision: &Decision) -> Self {
        Self::Decision(decision.clone())
    }
}

impl Action {
    /// The ether that goes along, in wei.
    pub fn value_wei(&self) -> u128 {
        match self {
            Self::Decision(decision) => decision.value_wei(),
            Self::RemoveCompose(_)
            | Self::RemoveImage(_)
            | Self::SetDelay(_)
            | Self::AllowDevice(_)
            | Self::RemoveDevice(_)
            | Self::RegisterWithKms(_) => 0,
        }
    }

    /// The recipient and the call data as hex, for a wallet that sends by itself.
    pub fn unsigned(&self, chain: &Chain) -> (Address, String) {
        let request = self.request(chain);
        let to = request.to.to().copied().unwrap_or_default();
        (convert::address(to), request.input.to_string())
    }

    /// Sends it as [`decide`] does.
    pub async fn send(&self, chain: &Chain, wallet: &Wallet) -> Result<Sent, ChainError> {
        let receipt = wallet.send(chain.network(), &self.request(chain)).await?;
        Ok(sent(&receipt))
    }

    pub(crate) fn request(&self, chain: &Chain) -> Request {
        let (function, input) = match *self {
            Self::Decision(ref decision) => return decision.request(chain),
            Self::RemoveCompose(hash) => {
                let composeHash = hash.0.into();
                call(
                    "removeComposeHash",
                    &abi::removeComposeHashCall { composeHash },
                )
            }
            Self::RemoveImage(hash) => {
                let osImageHash = hash.0.into();
                call(
                    "removeOsImageHash",
                    &abi::removeOsImageHashCall { osImageHash },
                )
            }
            Self::AllowDevice(hash) => {
                let deviceId = hash.0.into();
                call("addDevice", &abi::addDeviceCall { deviceId })
            }
            Self::RemoveDevice(hash) => {
                let deviceId = hash.0.into();
                call("removeDevice", &abi::removeDeviceCall { deviceId })
            }
            Self::RegisterWithKms(kms) => {
                let app = convert::to_address(chain.contract());
                let input = abi::kms::registerAppCall { app }.abi_encode();
                return Request::call("registerApp", kms, input);
            }
            Self::SetDelay(delay) => call("setUpgradeDelay", &abi::setUpgradeDelayCall { delay }),
        };
        Request::call(function, chain.contract(), input)
    }
}

/// For a wallet that sends by itself: to whom, and the call's data as hex text. See [`Decision::value_wei`].
pub fn unsigned(chain: &Chain, decision: &Decision) -> (Address, String) {
    Action::from(decision).unsigned(chain)
}

/// What it would cost this account, besides what goes along. A decision that the contract refuses is refused here already.
pub async fn price(chain: &Chain, from: Address, decision: &Decision) -> Result<Cost, ChainError> {
    cost(chain.network(), from, &decision.request(chain)).await
}

/// Sends a decision and waits until it is in a block. It raises fees as needed, and assumes that no other program uses
/// the key. For a person's account, use [`crate::transaction::Prepared`].
pub async fn decide(
    chain: &Chain,
    wallet: &Wallet,
    decision: &Decision,
) -> Result<Sent, ChainError> {
    Action::from(decision).send(chain, wallet).await
}
