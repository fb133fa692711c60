//! A node's transactions to the membership contract. Each call returns once its transaction is mined.

use crate::read::Chain;
use crate::write::rates::Rates;
use crate::write::{Policy, Receipt, Request, Sent, Wallet, sent};
use crate::{ChainError, abi, convert};
use alloy::primitives::B256;
use alloy::sol_types::{SolCall, SolEvent};
use synod_wire::{Address, Certificate, Hash, Incarnation, Token};

/// Gas of the most expensive registration (a first one, with the longest endpoint), rounded up.
const REGISTER_GAS_MAX: u128 = 900_000;
/// Gas of an election without ballots, and of each ballot, rounded up.
const ELECT_GAS: u128 = 130_000;
const BALLOT_GAS: u128 = 14_000;
/// Bytes of the longest registration, of an election without ballots, and of each ballot, rounded up.
const REGISTER_LEN_MAX: u128 = 1_500;
const ELECT_LEN: u128 = 450;
const BALLOT_LEN: u128 = 96;

/// The values that the contract's `register` checks and binds together.
#[derive(Clone)]
pub struct Registration {
    /// Which token.
    pub token: Token,
    /// dstack instance id.
    pub instance_id: Address,
    /// dstack app id.
    pub app_id: Address,
    /// Wallet key from the guest agent, x ‖ y.
    pub derived_public: [u8; 64],
    /// App root key, x ‖ y.
    pub app_public: [u8; 64],
    /// By the app key, over purpose and wallet key.
    pub app_signature: [u8; 65],
    /// By the KMS root, over app id and app key.
    pub kms_signature: [u8; 65],
    /// Session key of this boot, x ‖ y.
    pub session_public: [u8; 64],
    /// Where the link listens, `host:port`.
    pub endpoint: String,
    /// SHA-256 of the evidence document.
    pub evidence_hash: Hash,
    /// Unix seconds.
    pub expires_at: u64,
    /// The token owner's EIP-712 adoption. Empty if the owner adopted by transaction.
    pub owner_signature: Vec<u8>,
}

/// A registration that is in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registered {
    /// The transaction.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
    /// The incarnation that the contract assigned to this boot.
    pub incarnation: Incarnation,
}

/// Upper bounds at the current gas price.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prices {
    /// The most expensive registration.
    pub registration_wei: u128,
    /// An election with the given number of ballots.
    pub election_wei: u128,
}

impl Rates {
    /// What a wallet must hold at these fees.
    pub fn prices(&self, ballots: u64) -> Prices {
        let ballots = u128::from(ballots);
        Prices {
            registration_wei: self.most_wei(REGISTER_GAS_MAX, REGISTER_LEN_MAX),
            election_wei: self.most_wei(
                ELECT_GAS + BALLOT_GAS * ballots,
                ELECT_LEN + BALLOT_LEN * ballots,
            ),
        }
    }
}

impl Chain {
    /// Register this boot.
    pub async fn register(
        &self,
        wallet: &Wallet,
        registration: &Registration,
    ) -> Result<Registered, ChainError> {
        let call = abi::registerCall {
            registration: encode(registration),
            ownerSignature: registration.owner_signature.clone().into(),
        };
        let request = self.request("register", &call);
        let sending = wallet.send_with(self.network(), &request, Policy::Registration, &|_| {});
        let receipt = sending.await?;
        let event = self.event::<abi::Registered>("register", &receipt)?;
        if event.tokenId != convert::to_id(registration.token) {
            let why = format!(
                "expected token {}, found {}",
                registration.token, event.tokenId
            );
            return Err(self.bad_receipt("register", &receipt, why));
        }
        let Sent { tx, block, .. } = sent(&receipt);
        Ok(Registered {
            tx,
            block,
            incarnation: Incarnation(event.incarnation),
        })
    }

    /// Updates this boot's evidence and expiry. Its session, incarnation, vote and leadership are kept. It reverts with
    /// `Expired` after expiry, and `IncarnationWrong` once another boot has registered; then call `register`.
    pub async fn renew(
        &self,
        wallet: &Wallet,
        token: Token,
        incarnation: Incarnation,
        evidence_hash: Hash,
        expires_at: u64,
    ) -> Result<Sent, ChainError> {
        let call = abi::renewCall {
            tokenId: convert::to_id(token),
            incarnation: incarnation.0,
            evidenceHash: evidence_hash.0.into(),
            expiresAt: expires_at,
        };
        let receipt = self.transact(wallet, "renew", &call).await?;
        let event = self.event::<abi::Renewed>("renew", &receipt)?;
        let same_boot = (event.tokenId, event.incarnation) == (call.tokenId, call.incarnation);
        let same_terms =
            (event.evidenceHash, event.expiresAt) == (call.evidenceHash, call.expiresAt);
        if !(same_boot && same_terms) {
            let why = format!(
                "expected token {token}, incarnation {incarnation}, with evidence {evidence_hash} \
                 until {expires_at}, found token {}, incarnation {}, with {} until {}",
                event.tokenId, event.incarnation, event.evidenceHash, event.expiresAt
            );
            return Err(self.bad_receipt("renew", &receipt, why));
        }
        Ok(sent(&receipt))
    }

    /// What a wallet must hold at today's price.
    pub async fn prices(&self, ballots: u64) -> Result<Prices, ChainError> {
        Ok(self.rates().await?.prices(ballots))
    }

    /// Today's fees.
    pub async fn rates(&self) -> Result<Rates, ChainError> {
        Rates::read(self.network()).await
    }

    /// Resends this wallet's transactions that a reorganisation reverted. Returns how many.
    pub async fn send_again(&self, wallet: &Wallet) -> Result<usize, ChainError> {
        wallet.send_again(self.network()).await
    }

    /// Submits an election's ballots. Members in `expired` first stop being voters, if they really have expired.
    pub async fn elect(
        &self,
        wallet: &Wallet,
        certificate: &Certificate,
        expired: &[Token],
    ) -> Result<Sent, ChainError> {
        let ballot = &certificate.ballot;
        let signatures = certificate.signatures.iter().map(|signed| {
            let (r, vs) = signed.signature.split_at(32);
            abi::BallotSignature {
                tokenId: convert::to_id(signed.token),
                r: B256::from_slice(r),
                vs: B256::from_slice(vs),
            }
        });
        let call = abi::electCall {
            term: ballot.term.0,
            candidate: convert::to_id(ballot.candidate),
            anchor: abi::Anchor {
                index: ballot.anchor.index,
                root: ballot.anchor.root.0.into(),
            },
            deadline: ballot.deadline,
            ballots: signatures.collect(),
            expired: expired.iter().copied().map(convert::to_id).collect(),
        };
        let request = self.request("elect", &call);
        let receipt = wallet
            .send_with(self.network(), &request, Policy::Election, &|_| {})
            .await?;
        let event = self.event::<abi::LeaderElected>("elect", &receipt)?;
        if event.term != ballot.term.0 || event.leader != convert::to_id(ballot.candidate) {
            let why = format!(
                "expected {} for term {}, found {} for {}",
                ballot.candidate, ballot.term, event.leader, event.term
            );
            return Err(self.bad_receipt("elect", &receipt, why));
        }
        Ok(sent(&receipt))
    }

    /// Records the members that the log has made voters. Only the leader may call it.
    pub async fn seat(&self, wallet: &Wallet, tokens: &[Token]) -> Result<Sent, ChainError> {
        let call = abi::seatCall {
            tokenIds: tokens.iter().copied().map(convert::to_id).collect(),
        };
        self.transact(wallet, "seat", &call)
            .await
            .map(|receipt| sent(&receipt))
    }

    async fn transact(
        &self,
        wallet: &Wallet,
        function: &'static str,
        call: &impl SolCall,
    ) -> Result<Receipt, ChainError> {
        wallet
            .send(self.network(), &self.request(function, call))
            .await
    }

    pub(crate) fn request(&self, function: &'static str, call: &impl SolCall) -> Request {
        Request::call(function, self.contract(), call.abi_encode())
    }

    fn bad_receipt(&self, function: &'static str, receipt: &Receipt, why: String) -> ChainError {
        ChainError::BadAnswer {
            rpc: self.rpc().shown(),
            method: function,
            why: format!("{why} (transaction {})", receipt.transaction_hash),
        }
    }

    /// The first event of this kind that *our* contract emitted in the transaction.
    pub(crate) fn event<E: SolEvent>(
        &self,
        function: &'static str,
        receipt: &Receipt,
    ) -> Result<E, ChainError> {
        let contract = convert::to_address(self.contract());
        let ours = receipt.logs.iter().filter(|log| log.address == contract);
        let found = ours
            .filter_map(|log| E::decode_log_validate(log).ok())
            .next();
        found.map(|log| log.data).ok_or_else(|| {
            self.bad_receipt(
                function,
                receipt,
                format!("the receipt has no {} event", E::SIGNATURE),
            )
        })
    }
}

fn encode(registration: &Registration) -> abi::Registration {
    abi::Registration {
        tokenId: convert::to_id(registration.token),
        instanceId: convert::to_address(registration.instance_id),
        appId: convert::to_address(registration.app_id),
        derivedKey: convert::key(&registration.derived_public),
        appKey: convert::key(&registration.app_public),
        appSignature: registration.app_signature.into(),
        kmsSignature: registration.kms_signature.into(),
        sessionKey: convert::key(&registration.session_public),
        endpoint: registration.endpoint.clone(),
        evidenceHash: registration.evidence_hash.0.into(),
        expiresAt: registration.expires_at,
    }
}
