//! The event log of a dstack guest: replay of the registers and the identity that RTMR3 proves.
//!
//! RTMR3's digests are recomputed from name and payload. Other registers have only digests, which prove no content.
//! Identity comes from the replayed events before `system-ready`, because the application writes the later ones. Each
//! identity event must occur exactly once. The caller compares the replayed digest with the quote's register.

use serde::Deserialize;
use sha2::{Digest, Sha384};

/// Longest log text.
pub const LOG_MAX: usize = 2 * 1024 * 1024;
/// Most events in a log.
pub const EVENTS_MAX: usize = 1024;
/// Longest payload of a runtime event.
pub const PAYLOAD_MAX: usize = 64 * 1024;
/// Longest name of a runtime event.
pub const NAME_MAX: usize = 128;
const RUNTIME_EVENT: u32 = 0x0800_0001;

/// Register 3 as the log says it must be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rtmr3 {
    /// What the register must contain.
    pub digest: [u8; 48],
    /// The events behind it, in order.
    pub events: Vec<Event>,
}

/// All registers as the log says they must be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// Registers 0 to 2, written by firmware and kernel.
    pub boot: [Register; 3],
    /// Register 3, written by the guest's system and application.
    pub rtmr3: Rtmr3,
}

/// A register whose events are known by their digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Register {
    /// What the register must contain.
    pub digest: [u8; 48],
    /// How many events are behind it; stripped logs have none.
    pub events: usize,
}

/// One runtime event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Name.
    pub name: String,
    /// Bytes.
    pub payload: Vec<u8>,
}

/// What the system measured about itself before the application ran.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The app.
    pub app_id: [u8; 20],
    /// SHA-256 of the compose text.
    pub compose_hash: [u8; 32],
    /// The instance; `None` if the compose text asks for none.
    pub instance_id: Option<[u8; 20]>,
    /// The key provider, as JSON `{"name","id"}`.
    pub key_provider: String,
}

/// Why an event log was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogRefused {
    /// Too long, or no JSON array of events.
    #[error(
        "the event log must be a JSON array of at most {EVENTS_MAX} events and {LOG_MAX} bytes: {found}"
    )]
    Shape {
        /// The value found.
        found: String,
    },
    /// One event breaks a rule.
    #[error("event {index} is invalid: expected {expected}, found {found}")]
    Event {
        /// Its index in the log.
        index: usize,
        /// The rule.
        expected: &'static str,
        /// The value found.
        found: String,
    },
    /// A given digest is not the one of name and payload.
    #[error("event {index} ({name:?}) has the wrong digest: expected {expected}, found {found}")]
    Digest {
        /// Its index in the log.
        index: usize,
        /// Its name.
        name: String,
        /// Recomputed.
        expected: String,
        /// Given.
        found: String,
    },
    /// A system event is missing or there twice.
    #[error(
        "the event {name:?} must occur exactly once before system-ready, but occurs {found} times"
    )]
    Count {
        /// The name.
        name: &'static str,
        /// How often.
        found: usize,
    },
    /// A system event has a payload that is no text.
    #[error("the payload of the event {name:?} is not UTF-8")]
    Text {
        /// The name.
        name: &'static str,
    },
    /// A system event has a payload of another length.
    #[error("the payload of the event {name:?} has {found} bytes instead of {expected}")]
    Payload {
        /// The name.
        name: &'static str,
        /// The length.
        expected: usize,
        /// Its length.
        found: usize,
    },
}

#[derive(Deserialize)]
struct Line {
    imr: u32,
    event_type: u32,
    digest: String,
    event: String,
    event_payload: String,
    #[serde(default)]
    version: Option<u32>,
    #[serde(default)]
    preimage: Option<String>,
}

/// Replays register 3 from a log.
pub fn replay_rtmr3(json: &str) -> Result<Rtmr3, LogRefused> {
    replay(json).map(|replay| replay.rtmr3)
}

/// Replays all registers from a log.
pub fn replay(json: &str) -> Result<Replay, LogRefused> {
    if json.len() > LOG_MAX {
        return Err(LogRefused::Shape {
            found: format!("{} bytes", json.len()),
        });
    }
    let lines: Vec<Line> = serde_json::from_str(json).map_err(|error| LogRefused::Shape {
        found: shorten(&error.to_string()),
    })?;
    if lines.len() > EVENTS_MAX {
        return Err(LogRefused::Shape {
            found: format!("{} events", lines.len()),
        });
    }
    let empty = Register {
        digest: [0; 48],
        events: 0,
    };
    let mut boot = [empty; 3];
    let mut rtmr3 = Rtmr3 {
        digest: [0; 48],
        events: Vec::new(),
    };
    for (index, line) in lines.iter().enumerate() {
        let register = usize::try_from(line.imr)
            .ok()
            .and_then(|imr| boot.get_mut(imr));
        match (register, line.imr) {
            (Some(register), _) => {
                register.digest = extend(&register.digest, &boot_digest(index, line)?);
                register.events += 1;
            }
            (None, 3) => {
                let (digest, event) = runtime_event(index, line)?;
                rtmr3.digest = extend(&rtmr3.digest, &digest);
                rtmr3.events.push(event);
            }
            (None, other) => {
                return Err(invalid(index, "a register from 0 to 3", &other.to_string()));
            }
        }
    }
    Ok(Replay { boot, rtmr3 })
}

/// The first digest that a log claims for a register. It is unverified: use it only to explain a failure.
pub(crate) fn first_digest(json: &str, register: u32) -> Option<[u8; 48]> {
    let lines: Vec<Line> = serde_json::from_str(json).ok()?;
    boot_digest(0, lines.iter().find(|line| line.imr == register)?).ok()
}

/// MR ← SHA-384(MR ‖ digest)
pub(crate) fn extend(register: &[u8; 48], digest: &[u8; 48]) -> [u8; 48] {
    Sha384::new_with_prefix(register)
        .chain_update(digest)
        .finalize()
        .into()
}

/// The digest of a line of registers 0 to 2. Some tools pad shorter ones with zeros; real logs have 48 bytes.
fn boot_digest(index: usize, line: &Line) -> Result<[u8; 48], LogRefused> {
    lower_hex(&line.digest)
        .and_then(|digest| digest.try_into().ok())
        .ok_or_else(|| {
            let expected = "48 bytes of lower-case hex as digest";
            invalid(index, expected, &line.digest)
        })
}

impl Rtmr3 {
    /// The events before `system-ready`. The application can write any event after it.
    pub(crate) fn system_events(&self) -> &[Event] {
        let mut parts = self.events.split(|event| event.name == "system-ready");
        parts.next().unwrap_or_default()
    }

    /// The image hash that the KMS returned with the keys, if the guest logged exactly one.
    pub(crate) fn os_image_hash(&self) -> Option<[u8; 32]> {
        let payload = only_event(self.system_events(), "os-image-hash").ok()?;
        payload.try_into().ok()
    }

    /// The identity of the guest, if the log is complete and unambiguous.
    pub fn identity(&self) -> Result<Identity, LogRefused> {
        only_event(&self.events, "system-ready")?;
        let system = self.system_events();
        let instance_id = match only_event(system, "instance-id")? {
            [] => None,
            id => Some(sized("instance-id", id)?),
        };
        Ok(Identity {
            app_id: sized("app-id", only_event(system, "app-id")?)?,
            compose_hash: sized("compose-hash", only_event(system, "compose-hash")?)?,
            instance_id,
            key_provider: String::from_utf8(only_event(system, "key-provider")?.to_vec()).map_err(
                |_| LogRefused::Text {
                    name: "key-provider",
                },
            )?,
        })
    }
}

/// The payload of the one event of this name.
fn only_event<'a>(system: &'a [Event], name: &'static str) -> Result<&'a [u8], LogRefused> {
    let mut found = system.iter().filter(|event| event.name == name);
    match (found.next(), found.count()) {
        (Some(event), 0) => Ok(&event.payload),
        (first, more) => Err(LogRefused::Count {
            name,
            found: more + usize::from(first.is_some()),
        }),
    }
}

fn sized<const N: usize>(name: &'static str, payload: &[u8]) -> Result<[u8; N], LogRefused> {
    payload.try_into().map_err(|_| LogRefused::Payload {
        name,
        expected: N,
        found: payload.len(),
    })
}

/// The recomputed digest of a line of register 3, and the event in it.
fn runtime_event(index: usize, line: &Line) -> Result<([u8; 48], Event), LogRefused> {
    if line.event_type != RUNTIME_EVENT {
        return Err(invalid(
            index,
            "event type 134217729 in register 3",
            &line.event_type.to_string(),
        ));
    }
    // Version 1 joins name and payload with a colon, so a colon in a name is ambiguous.
    if line.event.len() > NAME_MAX
        || line.event.contains(':')
        || line.event.chars().any(char::is_control)
    {
        return Err(invalid(
            index,
            "a name without colon and control characters, of at most 128 bytes",
            &line.event,
        ));
    }
    let payload = lower_hex(&line.event_payload)
        .filter(|payload| payload.len() <= PAYLOAD_MAX)
        .ok_or_else(|| {
            invalid(
                index,
                "at most 64 KiB of lower-case hex as payload",
                &line.event_payload,
            )
        })?;
    let digest = match line.version {
        None | Some(1) if line.preimage.is_none() => digest_v1(&line.event, &payload),
        Some(2) => {
            let canonical = canonical_v2(&line.event, &line.event_payload);
            if line
                .preimage
                .as_ref()
                .is_some_and(|given| *given != hex::encode(&canonical))
            {
                return Err(invalid(
                    index,
                    "the preimage of name and payload",
                    "another one",
                ));
            }
            Sha384::digest(&canonical).into()
        }
        other => {
            return Err(invalid(
                index,
                "event version 1 without or 2 with preimage",
                &format!("version {other:?}"),
            ));
        }
    };
    let expected = hex::encode(digest);
    // stripped logs leave the digest of runtime events empty
    if !line.digest.is_empty() && line.digest != expected {
        let found = shorten(&line.digest);
        return Err(LogRefused::Digest {
            index,
            name: line.event.clone(),
            expected,
            found,
        });
    }
    Ok((
        digest,
        Event {
            name: line.event.clone(),
            payload,
        },
    ))
}

/// SHA-384( type as u32 LE ‖ ":" ‖ name ‖ ":" ‖ payload )
fn digest_v1(name: &str, payload: &[u8]) -> [u8; 48] {
    Sha384::new_with_prefix(RUNTIME_EVENT.to_le_bytes())
        .chain_update(b":")
        .chain_update(name)
        .chain_update(b":")
        .chain_update(payload)
        .finalize()
        .into()
}

/// RFC 8785 form of name, payload and type. Names have no control characters, so serde's escapes are those of the RFC.
fn canonical_v2(name: &str, payload_hex: &str) -> Vec<u8> {
    let name = serde_json::Value::from(name);
    format!(r#"{{"name":{name},"payload":"{payload_hex}","type":{RUNTIME_EVENT}}}"#).into_bytes()
}

fn lower_hex(text: &str) -> Option<Vec<u8>> {
    let lower = text
        .bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if lower { hex::decode(text).ok() } else { None }
}

fn invalid(index: usize, expected: &'static str, found: &str) -> LogRefused {
    LogRefused::Event {
        index,
        expected,
        found: shorten(found),
    }
}

fn shorten(text: &str) -> String {
    text.chars()
        .take(100)
        .flat_map(char::escape_debug)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_log_is_truncated_in_the_error() {
        let text = format!("[\"{}\"]", "A".repeat(100_000));
        let refused = replay_rtmr3(&text).unwrap_err().to_string();
        assert!(refused.len() < 500, "{} bytes", refused.len());
    }

    // digests computed with other code (the attestation vectors)
    const APP_ID: &str = "67b4be4efed0893cfa2bb1d35dca209ad8348b4c97f980807bcde8b9a0f26398dd0923d6eccb5aa2096d98046da8740f";
    const COMPOSE_V2: &str = "9dde1673f544faa94b921825209593ddde08d0baf9cd6990175dffaf3081f1bb10311d56de189491feb33842a050ad7b";
    const READY: &str = "1a76b2a80a0be71eae59f80945d876351a7a3fb8e9fd1ff1cede5734aa84ea11fd72b4edfbb6f04e5a85edd114c751bd";
    const AFTER_ALL_THREE: &str = "9258a599f384a24854fcec57742a3c27c83626c55b74f7af14c8a43d93b32d3ecf3ca015aecf3d8e2f33ef73fb2e1ac6";

    fn line(event: &str, payload: &str, digest: &str, more: &str) -> String {
        format!(
            r#"{{"imr":3,"event_type":134217729,"digest":"{digest}","event":"{event}","event_payload":"{payload}"{more}}}"#
        )
    }

    fn replay(lines: &[String]) -> Result<Rtmr3, LogRefused> {
        replay_rtmr3(&format!("[{}]", lines.join(",")))
    }

    #[test]
    fn replay_matches_the_reference_with_and_without_digests() {
        let full = [
            line("app-id", "deadbeef", APP_ID, ""),
            line("compose-hash", "abcd", COMPOSE_V2, r#","version":2"#),
            line("system-ready", "", READY, ""),
        ];
        let stripped = [
            line("app-id", "deadbeef", "", r#","version":1"#),
            line("compose-hash", "abcd", "", r#","version":2"#),
            line("system-ready", "", "", ""),
        ];
        for lines in [full, stripped] {
            assert_eq!(hex::encode(replay(&lines).unwrap().digest), AFTER_ALL_THREE);
        }
    }

    #[test]
    fn preimage_must_be_the_canonical_encoding() {
        let preimage = hex::encode(r#"{"name":"compose-hash","payload":"abcd","type":134217729}"#);
        let with = |text: &str| {
            line(
                "compose-hash",
                "abcd",
                "",
                &format!(r#","version":2,"preimage":"{text}""#),
            )
        };
        assert!(replay(&[with(&preimage)]).is_ok());
        assert!(matches!(
            replay(&[with("00")]),
            Err(LogRefused::Event { .. })
        ));
    }

    #[test]
    fn events_that_break_a_rule_are_refused() {
        for bad in [
            line("app-id", "deadbee", "", ""),
            line("app-id", "DEADBEEF", "", ""),
            line("app-id", "0xdeadbeef", "", ""),
            line("app:id", "deadbeef", "", ""),
            line("app\\u0000id", "deadbeef", "", ""),
            line(&"n".repeat(NAME_MAX + 1), "", "", ""),
            line("app-id", &"00".repeat(PAYLOAD_MAX + 1), "", ""),
            line("app-id", "deadbeef", "", r#","version":3"#),
            line("app-id", "deadbeef", "", r#","preimage":"00""#),
            line("app-id", "deadbeef", "", "").replace("134217729", "134217730"),
            line("app-id", "deadbeef", "", "").replace(r#""imr":3"#, r#""imr":4"#),
        ] {
            assert!(
                matches!(
                    replay(std::slice::from_ref(&bad)),
                    Err(LogRefused::Event { .. })
                ),
                "{bad:.100}"
            );
        }
        for digest in [READY, "00", "zz"] {
            assert!(matches!(
                replay(&[line("app-id", "deadbeef", digest, "")]),
                Err(LogRefused::Digest { .. })
            ));
        }
        for shape in ["", "{}", "[1]", "[{}]", "[", &" ".repeat(LOG_MAX + 1)] {
            assert!(
                matches!(replay_rtmr3(shape), Err(LogRefused::Shape { .. })),
                "{shape:.20}"
            );
        }
        let many = vec![line("e", "", "", ""); EVENTS_MAX + 1];
        assert!(replay(&many[1..]).is_ok());
        assert!(matches!(replay(&many), Err(LogRefused::Shape { .. })));
    }

    #[test]
    fn registers_of_firmware_and_kernel_are_replayed_from_the_digests_that_are_given() {
        let firmware = |imr: u8, digest: &str| {
            line("", "", digest, "")
                .replace(r#""imr":3"#, &format!(r#""imr":{imr}"#))
                .replace("134217729", "4")
        };
        let log = format!("[{},{}]", firmware(1, READY), firmware(1, APP_ID));
        let [none, twice, _] = super::replay(&log).unwrap().boot;
        assert_eq!((none.digest, none.events), ([0; 48], 0));
        let digest = |text: &str| -> [u8; 48] { hex::decode(text).unwrap().try_into().unwrap() };
        let first: [u8; 48] = Sha384::digest([[0; 48], digest(READY)].concat()).into();
        let second: [u8; 48] = Sha384::digest([first, digest(APP_ID)].concat()).into();
        assert_eq!((twice.digest, twice.events), (second, 2));
        for bad in ["", "00", &READY.to_uppercase(), &format!("{READY}00")] {
            let refused = super::replay(&format!("[{}]", firmware(0, bad)));
            assert!(matches!(refused, Err(LogRefused::Event { .. })), "{bad}");
        }
    }

    fn boot() -> Vec<String> {
        vec![
            line("system-preparing", "", "", ""),
            line("app-id", &"11".repeat(20), "", ""),
            line("compose-hash", &"22".repeat(32), "", ""),
            line("instance-id", &"33".repeat(20), "", ""),
            line("key-provider", "7b7d", "", ""),
            line("system-ready", "", "", ""),
        ]
    }

    fn identity(change: impl FnOnce(&mut Vec<String>)) -> Result<Identity, LogRefused> {
        let mut lines = boot();
        change(&mut lines);
        replay(&lines).unwrap().identity()
    }

    #[test]
    fn identity_is_read_before_system_ready_only() {
        let good = identity(|_| ()).unwrap();
        assert_eq!(
            (good.app_id, good.compose_hash, good.instance_id),
            ([0x11; 20], [0x22; 32], Some([0x33; 20]))
        );
        assert_eq!(
            identity(|log| log.push(line("compose-hash", &"99".repeat(32), "", ""))),
            Ok(good)
        );
        let moved = identity(|log| {
            let compose = log.remove(2);
            log.push(compose);
        });
        assert_eq!(
            moved,
            Err(LogRefused::Count {
                name: "compose-hash",
                found: 0
            })
        );
    }

    #[test]
    fn duplicate_or_missing_identity_event_is_rejected() {
        let twice = identity(|log| log.insert(1, line("app-id", &"99".repeat(20), "", "")));
        assert_eq!(
            twice,
            Err(LogRefused::Count {
                name: "app-id",
                found: 2
            })
        );
        let never_ready = identity(|log| drop(log.pop()));
        assert_eq!(
            never_ready,
            Err(LogRefused::Count {
                name: "system-ready",
                found: 0
            })
        );
        let ready_again = identity(|log| log.push(line("system-ready", "", "", "")));
        assert_eq!(
            ready_again,
            Err(LogRefused::Count {
                name: "system-ready",
                found: 2
            })
        );
        let short = identity(|log| log[1] = line("app-id", "11", "", ""));
        assert_eq!(
            short,
            Err(LogRefused::Payload {
                name: "app-id",
                expected: 20,
                found: 1
            })
        );
        let none = identity(|log| log[3] = line("instance-id", "", "", ""));
        assert_eq!(none.unwrap().instance_id, None);
    }
}
