//! Splits a frame or a datagram into its fields, and checks its header.

use super::group::{ENCRYPTED, ENCRYPTION_OVERHEAD, PLAINTEXT};
use super::{BATCH, FRAME_LEN_MAX, HEADER_LEN, MAGIC, Refused, SIGNATURE_LEN, SINGLE, VERSION};
use crate::bytes::BadBytes;
use crate::ids::{ClusterId, Hash, Incarnation, Token};
use crate::message::{Kind, Message};
use crate::trade::batch::BATCH_FRAME_LEN_MAX;

/// The fields of a frame or datagram, not yet authenticated.
pub(super) struct Frame<'a> {
    pub kind: Kind,
    format: u8,
    cluster: Hash,
    pub sender: Token,
    pub incarnation: Incarnation,
    pub to: Token,
    pub sequence: u64,
    pub body: &'a [u8],
    /// Header and body.
    pub signed: &'a [u8],
    /// The signature, followed in a datagram by the nonce and tag.
    pub trailer: &'a [u8],
}

/// Whether the header says that the frame or datagram carries a batch.
pub fn is_batch(frame: &[u8]) -> bool {
    let kinds = [Kind::TradeRequest as u8, Kind::TradeConfirm as u8];
    matches!(frame.get(6..8), Some([kind, BATCH]) if kinds.contains(kind))
}

fn unknown_format(expected: u8, found: u8) -> Refused {
    Refused::Unspoken {
        field: "reserved byte",
        expected,
        found,
    }
}

impl<'a> Frame<'a> {
    pub(super) fn expect_format(&self, expected: u8) -> Result<(), Refused> {
        match self.format {
            found if found == expected => Ok(()),
            found => Err(unknown_format(expected, found)),
        }
    }

    pub(super) fn expect_cluster(&self, cluster: ClusterId) -> Result<(), Refused> {
        if self.cluster == cluster.0 {
            return Ok(());
        }
        Err(Refused::OtherCluster {
            expected: cluster.0,
            found: self.cluster,
        })
    }

    /// A causal message must be a broadcast, and the sender's clock entry must match the header. Otherwise two
    /// different clock entries could share one sequence number.
    pub(super) fn check_causal(&self, message: &Message) -> Result<(), Refused> {
        let own = message.clock().map(|clock| clock.tick(self.sender));
        let named = Some(crate::clock::Tick {
            incarnation: self.incarnation,
            sequence: self.sequence,
        });
        if self.to.0 == 0 && own == named {
            return Ok(());
        }
        let why = BadBytes::Value {
            field: "own clock entry",
            found: own.map_or(0, |tick| tick.sequence),
        };
        let token = self.sender;
        Err(Refused::Body { token, why })
    }

    pub(super) fn parse(datagram: &'a [u8], encryption: u8) -> Result<Self, Refused> {
        let length = Refused::Length {
            len: datagram.len(),
        };
        if datagram.get(..4).is_none_or(|magic| magic != MAGIC) {
            return Err(if datagram.len() > FRAME_LEN_MAX {
                length
            } else {
                Refused::NotAFrame
            });
        }
        let len_max = match encryption == PLAINTEXT && is_batch(datagram) {
            true => BATCH_FRAME_LEN_MAX,
            false => FRAME_LEN_MAX,
        };
        if !(HEADER_LEN + SIGNATURE_LEN..=len_max).contains(&datagram.len()) {
            return Err(length);
        }
        let trailer_len = SIGNATURE_LEN
            + if encryption == ENCRYPTED {
                ENCRYPTION_OVERHEAD
            } else {
                0
            };
        let (signed, trailer) = datagram.split_at(datagram.len() - trailer_len);
        Self::fields(signed, trailer, encryption).map_err(|fault| fault.unwrap_or(length))
    }

    /// Returns `Err(None)` if the lengths are inconsistent.
    fn fields(
        signed: &'a [u8],
        trailer: &'a [u8],
        encryption: u8,
    ) -> Result<Self, Option<Refused>> {
        let mut r = crate::bytes::Reader::new(signed);
        let short = |_: BadBytes| None;
        r.take("magic", 4).map_err(short)?;
        for (field, expected) in [("version", VERSION), ("seal", encryption)] {
            let found = r.u8(field).map_err(short)?;
            if (field, expected, found) == ("seal", ENCRYPTED, PLAINTEXT) {
                return Err(Some(Refused::Readable));
            }
            if found != expected {
                return Err(Some(Refused::Unspoken {
                    field,
                    expected,
                    found,
                }));
            }
        }
        let number = r.u8("kind").map_err(short)?;
        let kind = Kind::from_number(number).ok_or(Some(Refused::Unspoken {
            field: "kind",
            expected: Kind::Certificate as u8,
            found: number,
        }))?;
        let format = r.u8("format").map_err(short)?;
        if format != SINGLE && !is_batch(signed) {
            return Err(Some(unknown_format(SINGLE, format)));
        }
        let frame = Self {
            kind,
            format,
            cluster: r.hash("cluster").map_err(short)?,
            sender: Token(r.u64("sender").map_err(short)?),
            incarnation: Incarnation(r.u64("incarnation").map_err(short)?),
            to: Token(r.u64("to").map_err(short)?),
            sequence: r.u64("sequence").map_err(short)?,
            body: {
                let len = r.u16("body length").map_err(short)?;
                r.take("body", len.into()).map_err(short)?
            },
            signed,
            trailer,
        };
        r.end().map_err(short)?;
        Ok(frame)
    }
}
