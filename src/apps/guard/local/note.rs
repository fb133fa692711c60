//! What guard stores in its counter's note: `guard/1 running|stopped approvals=N [signature=0x…]`.

use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Note {
    pub is_running: bool,
    /// The approved starts so far. Every write carries it forward, so the latest answer proves it.
    pub approvals: u64,
    /// The owner's signature, in the write that it approved.
    pub signature: Option<Vec<u8>>,
}

impl Note {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(bytes)
            .ok()?
            .strip_prefix("guard/1 ")?
            .split(' ');
        let note = Self {
            is_running: words.next()? == "running",
            approvals: words.next()?.strip_prefix("approvals=")?.parse().ok()?,
            signature: words
                .next()
                .and_then(|it| hex::decode(it.strip_prefix("signature=0x")?).ok()),
        };
        (note.to_string().as_bytes() == bytes).then_some(note)
    }

    pub(crate) fn running(&self, signature: Option<Vec<u8>>) -> Self {
        Self {
            is_running: true,
            approvals: self.approvals.saturating_add(signature.is_some().into()),
            signature,
        }
    }

    pub(crate) fn stopped(&self) -> Self {
        Self {
            approvals: self.approvals,
            ..Self::default()
        }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.is_running {
            "running"
        } else {
            "stopped"
        };
        write!(f, "guard/1 {state} approvals={}", self.approvals)?;
        match &self.signature {
            Some(signature) => write!(f, " signature=0x{}", hex::encode(signature)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_guards_own_notes_parse() {
        let approved = Note::default().running(Some(vec![7; 65]));
        assert_eq!(
            approved.stopped().to_string(),
            "guard/1 stopped approvals=1"
        );
        for note in [approved.stopped(), approved.running(None), approved] {
            assert_eq!(Note::parse(note.to_string().as_bytes()), Some(note));
        }
        for text in [
            "",
            "guard/2 stopped approvals=0",
            "guard/1 paused approvals=0",
            "guard/1 stopped approvals=0 x",
        ] {
            assert_eq!(Note::parse(text.as_bytes()), None, "{text}");
        }
    }
}
