//! The parts of a receipt: simulated guests that sign a log of two entries, and a policy that accepts them.

use dstack_simulator::{Guest, Traits, World, WorldSpec};
use std::sync::Arc;
use synod_attest::report_data::{Binding, Nonce, bind};
use synod_attest::{Document, Endorsements, KeyChain, Own, Policy, Statement, keychain};
use synod_proof::{
    Checkpoint, EntryLeaf, Inclusion, IncrementOperation, IncrementRequest, Operation,
    ProvenOperation, Signature, SignedCheckpoint, Voter, merkle, operation_leaf,
};
use synod_wire::{Address, ClusterId, Hash, Incarnation, SessionKey, SessionPublic, Term, Token};

const DEVELOPMENT_CHAIN: u64 = 31_337;
pub const NOW: u64 = 1_790_000_000;
pub const CONTRACT: Address = Address([0xab; 20]);

pub fn world(seed: u8) -> Arc<World> {
    Arc::new(World::build(WorldSpec::new([seed; 32])).unwrap())
}

pub fn key(token: u8) -> SessionKey {
    SessionKey::from_bytes(&[token; 32]).unwrap()
}

pub fn voter(token: u8) -> Voter {
    Voter {
        token: Token(token.into()),
        incarnation: Incarnation(1),
        session: key(token).public(),
    }
}

pub fn document(world: &Arc<World>, chain_id: u64, token: u8, instance: u8) -> Document {
    let guest = Guest::boot(world.clone(), &[instance; 32], Traits::default());
    let instance_id = guest.instance_id().unwrap();
    let instance = hex::encode(instance_id);
    let purpose = format!("synod-v1:{chain_id}:{CONTRACT}:{instance}");
    let (derived_public, signatures) = guest.key_chain("wallet", &purpose).unwrap();
    let binding = Binding {
        chain_id,
        contract: CONTRACT.0,
        token: token.into(),
        instance_id,
        wallet: keychain::address_of(&derived_public).unwrap(),
        session_public: key(token).public().0,
        tls_spki: [token; 32],
    };
    let nonce = Nonce::Challenge([0xcd; 32]);
    let evidence = guest.evidence(&bind(&binding, &nonce));
    Document {
        statement: Statement { binding, nonce },
        quote: evidence.quote,
        event_log: evidence.event_log,
        compose: evidence.compose,
        vm_config: evidence.vm_config,
        key_chain: KeyChain {
            purpose,
            derived_public,
            signatures: signatures.into(),
        },
        endorsements: Some(Endorsements::parse(&world.collateral(NOW)).unwrap()),
    }
}

/// Three voters that all sign, and a fourth node that is not a voter.
pub struct Cluster {
    pub world: Arc<World>,
    pub chain_id: u64,
    pub documents: Vec<Document>,
    pub voters: Vec<u8>,
    pub time_s: u64,
    pub operation: Operation,
}

impl Default for Cluster {
    fn default() -> Self {
        Self::on(DEVELOPMENT_CHAIN)
    }
}

impl Cluster {
    pub fn on(chain_id: u64) -> Self {
        let world = world(1);
        let documents = (1..=4).map(|token| document(&world, chain_id, token, token));
        Self {
            documents: documents.collect(),
            world,
            chain_id,
            voters: vec![1, 2, 3],
            time_s: NOW,
            operation: Operation::Increment(IncrementOperation {
                value: 7,
                count: 2,
                request: IncrementRequest::Key { hash: [0xef; 16] },
            }),
        }
    }

    pub fn proof(&self) -> ProvenOperation {
        let operation = self.operation.clone();
        let (hash, time_ms) = (Hash([0xaa; 32]), self.time_s * 1_000);
        let leaf = operation_leaf(&hash, &operation.encode());
        let entry = EntryLeaf {
            index: 2,
            time_ms,
            operations: 2,
            entry_hash: hash,
            operations_root: merkle::above(leaf, hash),
        };
        let voters: Vec<_> = self.voters.iter().copied().map(voter).collect();
        let checkpoint = Checkpoint {
            cluster: ClusterId::of(self.chain_id, CONTRACT),
            log_id: hash,
            size: 2,
            root: merkle::above(hash, entry.hash()),
            voters_hash: Voter::hash(&voters),
            cold_starts: 0,
            recoveries: 0,
            recovery_term: Term(0),
            time_ms,
        };
        let sign = |token| Signature::new(&checkpoint, voter(token).token, &key(token));
        let signed = SignedCheckpoint {
            checkpoint,
            voters,
            signatures: self.voters.iter().copied().map(sign).collect(),
        };
        let inclusion = Inclusion {
            salt: hash,
            position: 1,
            operations: 2,
            operation_path: vec![hash],
            index: 2,
            time_ms,
            entry_hash: hash,
            entry_path: vec![hash],
        };
        ProvenOperation {
            operation,
            inclusion,
            signed,
        }
    }

    /// The evidence of the node with this session key, if it is one of the `known` nodes.
    pub fn document_of(&self, session: &SessionPublic, known: &[u8]) -> Option<Document> {
        let token = known.iter().find(|it| key(**it).public() == *session)?;
        Some(self.documents[usize::from(*token) - 1].clone())
    }

    /// It has no KMS root, so that the key chains are among the parts that only the issuer's signature covers.
    pub fn policy(&self) -> Policy {
        let mut policy = Policy {
            insecure_simulator_root: Some(self.world.root_certificate_sha256()),
            same_as_own: true,
            ..Policy::default()
        };
        for document in &self.documents {
            policy = policy.with_own(&Own::of(&document.evidence()).unwrap());
        }
        policy
    }
}
