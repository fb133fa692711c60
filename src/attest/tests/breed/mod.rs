//! Generates hostile documents by mutating a valid one. A seed gives the same documents on any machine. Most have a
//! single mutation, because a document with many is refused early and exercises little code.

use serde_json::{Value, json};

/// What is done to a document, by name.
pub const KINDS: [&str; 16] = [
    "bytes",
    "cut",
    "spliced",
    "garbage",
    "deep",
    "large",
    "type",
    "missing",
    "twice",
    "unknown",
    "quote",
    "certificates",
    "events",
    "collateral",
    "statement",
    "key chain",
];
/// Ten megabytes: far above every limit.
const LARGE: usize = 10 * 1_024 * 1_024;
/// Just below the limit of a document.
const FITTING: usize = 200 * 1_024;

/// splitmix64
struct TestRng(u64);

impl TestRng {
    fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    fn below(&mut self, end: usize) -> usize {
        (self.roll() % end.max(1) as u64) as usize
    }

    fn pick<'a, T>(&mut self, list: &'a [T]) -> &'a T {
        &list[self.below(list.len())]
    }
}

/// Breeds.
pub struct Breeder {
    rng: TestRng,
    text: String,
    tree: Value,
    turn: usize,
}

impl Breeder {
    pub fn new(seed: u64, good: &[u8]) -> Self {
        let text = String::from_utf8(good.to_vec()).unwrap();
        Self {
            rng: TestRng(seed),
            tree: serde_json::from_str(&text).unwrap(),
            text,
            turn: 0,
        }
    }

    /// The next one, and its kind. Large ones are rarer: they cost the breeder more than the verifier.
    pub fn document(&mut self) -> (&'static str, Vec<u8>) {
        let kind = KINDS[self.turn % KINDS.len()];
        let round = self.turn / KINDS.len();
        self.turn += 1;
        if kind == "large" && !round.is_multiple_of(8) {
            return self.document();
        }
        let bytes = match kind {
            "bytes" => self.bytes(),
            "cut" => self.text.as_bytes()[..self.rng.below(self.text.len())].to_vec(),
            "spliced" => self.spliced(),
            "garbage" => self.garbage(),
            "deep" => self.deep(),
            "large" => self.large(),
            "type" => self.other_type(),
            "missing" => self.missing(),
            "twice" => self.twice(),
            "unknown" => self.unknown(),
            "quote" => self.quote(),
            "certificates" => self.certificates(),
            "events" => self.events(),
            "collateral" => self.collateral(),
            "statement" => self.statement(),
            _ => self.key_chain(),
        };
        (kind, bytes)
    }

    fn bytes(&mut self) -> Vec<u8> {
        let mut bytes = self.text.clone().into_bytes();
        for _ in 0..=self.rng.below(4) {
            let at = self.rng.below(bytes.len());
            bytes[at] = self.rng.roll() as u8;
        }
        bytes
    }

    fn spliced(&mut self) -> Vec<u8> {
        let mut bytes = self.text.clone().into_bytes();
        let (from, to) = (self.rng.below(bytes.len()), self.rng.below(bytes.len()));
        let length = 1 + self.rng.below(2_000).min(bytes.len() - from.max(to));
        let part = bytes[from..(from + length).min(bytes.len())].to_vec();
        let end = (to + part.len()).min(bytes.len());
        bytes.splice(to..end, part);
        bytes
    }

    fn garbage(&mut self) -> Vec<u8> {
        let length = self.rng.below(4_096);
        (0..length).map(|_| self.rng.roll() as u8).collect()
    }

    /// Nesting, as the whole or where a text with JSON in it stands.
    fn deep(&mut self) -> Vec<u8> {
        let depth = 1 << (4 + self.rng.below(13));
        let (open, close) = *self
            .rng
            .pick(&[("[", "]"), ("{\"a\":", "}"), ("[{\"imr\":", "}]")]);
        let depth = depth.min(FITTING / (open.len() + close.len() + 8));
        let nested = open.repeat(depth) + "1" + &close.repeat(depth);
        let place = *self.rng.pick(&[
            "",
            "event_log",
            "tcb_info",
            "qe_identity",
            "nonce",
            "unclosed",
        ]);
        match place {
            "" => nested.into_bytes(),
            "unclosed" => open.repeat(depth).into_bytes(),
            "nonce" => self.raw("nonce", &nested),
            "event_log" => self.set("/event_log", nested.into()),
            other => self.set(&format!("/collateral/{other}"), nested.into()),
        }
    }

    fn large(&mut self) -> Vec<u8> {
        match self.rng.below(5) {
            0 => [self.text.as_bytes(), &vec![b' '; LARGE]].concat(),
            1 => self.set("/quote", "00".repeat(LARGE / 2).into()),
            2 => self.set("/quote", "04".repeat(FITTING / 4).into()),
            3 => self.set("/event_log", "[".repeat(LARGE).into()),
            _ => vec![b'['; LARGE],
        }
    }

    /// Any leaf becomes something else.
    fn other_type(&mut self) -> Vec<u8> {
        let place = self.leaf();
        let old = self.tree.pointer(&place).cloned();
        let values = [
            json!(null),
            json!(true),
            json!(-1),
            json!(1.5),
            json!(u64::MAX),
            json!([]),
            json!({}),
            json!(""),
            json!("zz"),
            json!("\u{1b}[2J\u{0}\u{202e}"),
            json!("é".repeat(10_000)),
            json!(["00", "00"]),
        ];
        let new = self.rng.pick(&values).clone();
        match old == Some(new.clone()) {
            true => self.garbage(),
            false => self.set(&place, new),
        }
    }

    fn missing(&mut self) -> Vec<u8> {
        let place = self.leaf();
        let (parent, name) = place.rsplit_once('/').unwrap();
        let mut tree = self.tree.clone();
        match tree.pointer_mut(parent).unwrap() {
            Value::Object(fields) => drop(fields.remove(name)),
            Value::Array(items) => drop(items.pop()),
            _ => unreachable!("a leaf has a parent"),
        }
        tree.to_string().into_bytes()
    }

    /// A field a second time, before or behind the first.
    fn twice(&mut self) -> Vec<u8> {
        let fields: Vec<String> = self.tree.as_object().unwrap().keys().cloned().collect();
        let name = self.rng.pick(&fields).clone();
        let value = self.tree[&name].to_string();
        match self.rng.below(3) {
            0 => self
                .text
                .replacen('{', &format!("{{\"{name}\":{value},"), 1),
            1 => format!("{},\"{name}\":{value}}}", self.text.trim_end_matches('}')),
            _ => self
                .text
                .replacen("\"kind\":", "\"kind\":\"block\",\"kind\":", 1),
        }
        .into_bytes()
    }

    fn unknown(&mut self) -> Vec<u8> {
        let name = *self
            .rng
            .pick(&["insecure", "policy", "tcb_status", "", "__proto__"]);
        let place = *self.rng.pick(&["", "/nonce", "/key_chain"]);
        let mut tree = self.tree.clone();
        let fields = tree.pointer_mut(place).unwrap().as_object_mut().unwrap();
        fields.insert(name.to_owned(), json!(true));
        tree.to_string().into_bytes()
    }

    fn quote(&mut self) -> Vec<u8> {
        let mut quote = hex::decode(self.tree["quote"].as_str().unwrap()).unwrap();
        let length = quote.len();
        match self.rng.below(6) {
            0 => quote.truncate(self.rng.below(length)),
            1 => quote.extend([0, 0, 1]),
            2 => {
                let at = *self.rng.pick(&[632, 766, 1_218, 1_254]);
                quote[at..at + 4].copy_from_slice(&(self.rng.roll() as u32).to_le_bytes());
            }
            3 => drop(quote.splice(48..48, [3, 0, 0x48, 2, 0, 0])),
            4 => quote[..12].copy_from_slice(&[5, 0, 2, 0, 0x81, 0, 0, 0, 0, 0, 0, 0]),
            _ => {
                for _ in 0..=self.rng.below(3) {
                    let at = self.rng.below(length);
                    quote[at] ^= 1 << self.rng.below(8);
                }
            }
        }
        self.set("/quote", hex::encode(quote).into())
    }

    /// The chain inside the quote, its lengths written anew.
    fn certificates(&mut self) -> Vec<u8> {
        const END: &str = "-----END CERTIFICATE-----\n";
        let mut quote = hex::decode(self.tree["quote"].as_str().unwrap()).unwrap();
        let chain = String::from_utf8(quote.split_off(1_258)).unwrap();
        let mut parts: Vec<String> = chain.split_inclusive(END).map(str::to_owned).collect();
        match self.rng.below(7) {
            0 => drop(parts.remove(self.rng.below(3))),
            1 => parts.insert(self.rng.below(4), parts[self.rng.below(3)].clone()),
            2 => parts.swap(0, 1 + self.rng.below(2)),
            3 => parts = vec![parts[0].repeat(1 + self.rng.below(30))],
            4 => parts[1] = format!("-----BEGIN CERTIFICATE-----\n{END}"),
            5 => parts[0] = parts[0].replace('\n', "\r\n"),
            _ => {
                let part = self.rng.below(3);
                let at = 40 + self.rng.below(parts[part].len() - 80);
                parts[part].replace_range(at..=at, "A");
            }
        }
        quote.extend(parts.concat().into_bytes());
        let inner = (quote.len() - 1_258) as u32;
        quote[1_254..1_258].copy_from_slice(&inner.to_le_bytes());
        let outer = (quote.len() - 770) as u32;
        quote[766..770].copy_from_slice(&outer.to_le_bytes());
        let whole = (quote.len() - 636) as u32;
        quote[632..636].copy_from_slice(&whole.to_le_bytes());
        self.set("/quote", hex::encode(quote).into())
    }

    fn events(&mut self) -> Vec<u8> {
        let mut log: Vec<Value> =
            serde_json::from_str(self.tree["event_log"].as_str().unwrap()).unwrap();
        let at = self.rng.below(log.len());
        match self.rng.below(10) {
            0 => drop(log.remove(at)),
            1 => log.insert(at, log[at].clone()),
            2 => log[at]["event_payload"] = "ff".repeat(1 + self.rng.below(60_000)).into(),
            3 => log[at]["imr"] = json!(self.rng.roll()),
            4 => log[at]["event_type"] = json!(self.rng.roll() as u32),
            5 => log[at]["event"] = "compose-hash:".into(),
            6 => log[at]["digest"] = "AB".repeat(48).into(),
            7 => log[at]["version"] = json!(self.rng.below(5) + 3),
            8 => {
                let short = json!({"imr": 3, "event_type": 134_217_729, "digest": "", "event": "", "event_payload": ""});
                log = vec![short; 1 + self.rng.below(2_000)];
            }
            _ => log.push(json!({"imr": 3, "event_type": 134_217_729, "digest": "", "event": "system-ready", "event_payload": ""})),
        }
        self.set("/event_log", serde_json::to_string(&log).unwrap().into())
    }

    fn collateral(&mut self) -> Vec<u8> {
        let texts = ["tcb_info", "qe_identity"];
        let hexes = [
            "root_ca_crl",
            "pck_crl",
            "tcb_info_signature",
            "qe_identity_signature",
        ];
        let chains = ["tcb_info_issuer_chain", "qe_identity_issuer_chain"];
        match self.rng.below(7) {
            0 => {
                let name = *self.rng.pick(&texts);
                let text = self.tree["collateral"][name].as_str().unwrap().to_owned();
                let (from, to) = *self.rng.pick(&[
                    ("UpToDate", "Revoked"),
                    (":2", ":9"),
                    ("\"svn\":5", "\"svn\":0"),
                    ("T", "t"),
                    ("}", "}}"),
                ]);
                self.set(
                    &format!("/collateral/{name}"),
                    text.replace(from, to).into(),
                )
            }
            1 => {
                // a flood of levels, which nobody signed
                let level = r#"{"tcb":{"isvsvn":1},"tcbDate":"2025-08-13T00:00:00Z","tcbStatus":"UpToDate"}"#;
                let levels = vec![level; 1 + self.rng.below(2_000)].join(",");
                let name = *self.rng.pick(&texts);
                let text = format!(r#"{{"id":"TD_QE","version":2,"tcbLevels":[{levels}]}}"#);
                self.set(&format!("/collateral/{name}"), text.into())
            }
            2 | 3 => {
                let name = *self.rng.pick(&hexes);
                let mut bytes =
                    hex::decode(self.tree["collateral"][name].as_str().unwrap()).unwrap();
                let at = self.rng.below(bytes.len());
                match self.rng.below(3) {
                    0 => bytes.truncate(at),
                    1 => bytes[at] ^= 1 << self.rng.below(8),
                    _ => bytes.extend(vec![0x30; 1 + self.rng.below(10_000)]),
                }
                self.set(&format!("/collateral/{name}"), hex::encode(bytes).into())
            }
            4 => {
                let name = *self.rng.pick(&chains);
                let chain = self.tree["collateral"]["pck_crl_issuer_chain"].clone();
                self.set(&format!("/collateral/{name}"), chain)
            }
            5 => {
                let name = *self.rng.pick(&chains);
                let chain = self.tree["collateral"][name].as_str().unwrap();
                let many = chain.repeat(2 + self.rng.below(40));
                let last = many.rfind("-----BEGIN").unwrap();
                self.set(
                    &format!("/collateral/{name}"),
                    many[last..].replacen("MI", "IM", 1).into(),
                )
            }
            _ => self.set("/collateral", Value::Null),
        }
    }

    fn statement(&mut self) -> Vec<u8> {
        let name = *self.rng.pick(&[
            "chain_id",
            "contract",
            "token",
            "instance_id",
            "wallet",
            "session_public",
            "tls_spki",
            "nonce/value",
        ]);
        let place = format!("/{name}");
        let new = match self.tree.pointer(&place).unwrap() {
            Value::Number(number) => json!(number.as_u64().unwrap() + 1 + self.rng.roll() % 1_000),
            text => {
                let mut bytes = hex::decode(text.as_str().unwrap()).unwrap();
                let at = self.rng.below(bytes.len());
                bytes[at] ^= 1 << self.rng.below(8);
                hex::encode(bytes).into()
            }
        };
        self.set(&place, new)
    }

    fn key_chain(&mut self) -> Vec<u8> {
        let link = format!("/key_chain/signatures/{}", self.rng.below(2));
        let old = self
            .tree
            .pointer(&link)
            .unwrap()
            .as_str()
            .unwrap()
            .to_owned();
        let many = 1 + self.rng.below(2_000);
        match self.rng.below(6) {
            0 => self.set("/key_chain/signatures", vec![old; 2 + many].into()),
            1 => self.set("/key_chain/signatures", json!([])),
            2 => self.set(&link, "".into()),
            3 => self.set("/key_chain/purpose", "synod-v1:".repeat(many).into()),
            4 => self.set(
                "/key_chain/derived_public",
                format!("02{}", "ff".repeat(32)).into(),
            ),
            _ => {
                let mut bytes = hex::decode(old).unwrap();
                let at = self.rng.below(bytes.len());
                bytes[at] ^= 1 << self.rng.below(8);
                self.set(&link, hex::encode(bytes).into())
            }
        }
    }

    /// The tree with one value changed.
    fn set(&self, place: &str, value: Value) -> Vec<u8> {
        let mut tree = self.tree.clone();
        *tree.pointer_mut(place).unwrap() = value;
        tree.to_string().into_bytes()
    }

    /// The same with text that is no JSON, or too deep for a tree.
    fn raw(&self, name: &str, text: &str) -> Vec<u8> {
        let mark = "\u{1}mark\u{1}";
        let marked = String::from_utf8(self.set(&format!("/{name}"), mark.into())).unwrap();
        let quoted = Value::from(mark).to_string();
        marked.replacen(&quoted, text, 1).into_bytes()
    }

    /// A random place at which no more fields are.
    fn leaf(&mut self) -> String {
        fn walk(value: &Value, place: &str, leaves: &mut Vec<String>) {
            match value {
                Value::Object(fields) => fields
                    .iter()
                    .for_each(|(name, value)| walk(value, &format!("{place}/{name}"), leaves)),
                Value::Array(items) => items
                    .iter()
                    .enumerate()
                    .for_each(|(at, value)| walk(value, &format!("{place}/{at}"), leaves)),
                _ => leaves.push(place.to_owned()),
            }
        }
        let mut leaves = Vec::new();
        walk(&self.tree, "", &mut leaves);
        self.rng.pick(&leaves).clone()
    }
}
