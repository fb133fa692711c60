//! The lines that the owner signs, and the signatures that guard has been given.

use super::context::{Context, note};
use super::options::Source;
use super::wording;
use crate::approval::{self, Purpose, Request};
use crate::failure::{Exit, Failure};
use crate::lock;
use sha2::{Digest, Sha256};
use synod_client::Hash;
use synod_command::files::read_file;
use synod_volume::recovery::{Facts, Origin};
use synod_volume::{ApprovalId, Reading};

const FILE_LEN_MAX: u64 = 64 * 1024;

/// What only the owner can allow, and the line that allows it.
pub(super) struct Question {
    /// Completes "To …, the owner signs". `None` for a line that is accepted, but not shown.
    action: Option<String>,
    line: String,
}

impl Question {
    /// Describes the data that the line is about. Without facts, the line is not shown.
    pub(super) fn about(self, facts: Option<&Facts>) -> Self {
        let action = self.action.zip(facts).map(|(action, facts)| {
            let action = match facts.origin {
                Origin::Bucket => format!("restore the bucket's checkpoint {}", facts.checkpoint),
                Origin::Cluster | Origin::Copy => action,
            };
            action + &wording::facts(facts)
        });
        Self {
            action,
            line: self.line,
        }
    }
}

impl Context {
    pub(super) fn question(
        &self,
        purpose: Purpose,
        reading: &Reading,
        digest: [u8; 32],
    ) -> Question {
        let request = Request {
            chain_id: self.signer.chain_id,
            contract: self.signer.contract,
            app: self.session.client.app().unwrap_or_default(),
            counter: &self.session.counter,
            value: reading.counter.as_ref().map(|it| it.value),
            history: self.nodes.signed_history(reading.history),
            digest: Hash(digest),
        };
        let is_empty = note(reading).is_none_or(|it| it.head.next == 0);
        let action = match purpose {
            Purpose::Start if is_empty => "start with an EMPTY volume".to_owned(),
            Purpose::Start => {
                "start from what the cluster has, which may lack the latest writes".to_owned()
            }
            Purpose::Replace => "replace what the cluster has with this copy's data".to_owned(),
            Purpose::Restore(number) => {
                format!("restore snapshot {number}, and undo all later writes")
            }
            Purpose::Delete => "delete the volume and its snapshots, except for copies in other folders of a bucket".to_owned(),
            Purpose::Loss => "let reads of lost packs fail".to_owned(),
        };
        Question {
            action: Some(action),
            line: request.message_for(purpose),
        }
    }

    /// A start is planned more than once, and says each thing once.
    pub(super) fn announce(&self, text: String) {
        if lock(&self.signer.announced).insert(text.clone()) {
            tracing::info!("{text}");
        }
    }

    /// It covers `--restore`, so that an old signature does not stand for another snapshot.
    fn id(&self, signature: &[u8]) -> ApprovalId {
        let number = match self.options.restore {
            Some(Source::Snapshot(number)) => number,
            Some(Source::Bucket) | None => 0,
        };
        let hash = Sha256::new()
            .chain_update(signature)
            .chain_update(number.to_be_bytes());
        *hash.finalize().first_chunk().expect("8 of 32 bytes")
    }

    pub(super) fn signatures(&self) -> Vec<String> {
        let file = self.options.approval_file.as_ref();
        let file = file.and_then(|it| synod_input::text(&read_file(it, FILE_LEN_MAX).ok()?).ok());
        let posted = self.session.status.take_approvals();
        let accepted = lock(&self.signer.accepted).take();
        let all = self
            .signer
            .given
            .iter()
            .cloned()
            .chain(file)
            .chain(accepted)
            .chain(posted);
        let mut all = Vec::from_iter(all.filter(|it| !it.trim().is_empty()));
        all.dedup();
        all
    }

    /// Whether guard was started with this approval.
    pub(super) fn was_given(&self, approval: ApprovalId) -> bool {
        let given = self.signer.given.iter();
        let mut given = given.filter_map(|it| synod_command::parse::typed_hex(it).ok());
        given.any(|it| self.id(&it) == approval)
    }

    /// The first of the questions that the owner has answered. The failure has the lines to sign.
    pub(super) fn ask(
        &self,
        reason: &str,
        questions: &[Question],
    ) -> Result<(usize, ApprovalId), Failure> {
        let Some(owner) = self.signer.owner else {
            return Err(Exit::NeedsApproval.with(format!(
                "{reason} Only the application owner can approve what follows. Add --owner ADDRESS to guard's \
                 command line."
            )));
        };
        let mut text = reason.to_owned();
        for signature in self.signatures() {
            let mut refusal = String::new();
            for (index, Question { line, .. }) in questions.iter().enumerate() {
                match approval::verify(&signature, line, owner) {
                    Ok(bytes) => {
                        *lock(&self.signer.accepted) = Some(signature);
                        self.announce(format!(
                            "the application owner has approved this:\n  {line}"
                        ));
                        return Ok((index, self.id(&bytes)));
                    }
                    Err(why) => refusal = why,
                }
            }
            text = format!("{text} {refusal}");
        }
        let shown = Vec::from_iter(
            questions
                .iter()
                .filter_map(|it| Some((it.action.as_ref()?, &it.line))),
        );
        if shown.len() > 1 {
            text += " Choose one of the following.";
        }
        for (action, line) in shown {
            text = format!("{text}\nTo {action}, the owner {owner} signs this line:\n  {line}");
        }
        Err(Exit::NeedsApproval.with(format!(
            "{text}\nIf several copies wait, approve only the one that served last. \
             Sign with synod guard approve 'LINE' --keystore FILE, or \
             with any wallet (EIP-191). Give guard the signature in SYNOD_GUARD_APPROVAL or --approval-file. A copy that \
             keeps waiting reads that file again, and takes POST /approval at --health."
        )))
    }
}
