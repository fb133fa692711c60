//! Random requests for the differential test. Few keys, values and leases make them meet each other often.

use super::client::{self, Method, base64};
use crate::support::switch::TestRng;
use serde_json::{Value, json};

/// At most 12: etcd's sort is stable only up to that length.
const KEYS: [&[u8]; 12] = [
    b"\0",
    b"a",
    b"a\0",
    b"a/1",
    b"a/2",
    b"a/3",
    b"ab",
    b"b",
    b"b/\xff",
    b"c",
    b"\xff",
    b"\xff\xff",
];
const VALUES: [&[u8]; 6] = [b"", b"\0", b"1", b"10", b"2", b"\xfe\xff"];
/// Ids and their times to live. These are hours apart, so no lease expires and the order of the deadlines is fixed.
const LEASES: [(i64, i64); 4] = [
    (1, 40_000),
    (2, 20_000),
    (-7, 60_000),
    (i64::MAX, 9_000_000_000),
];
const NESTING_MAX: u32 = 3;

pub struct Generator {
    rng: TestRng,
    pub revision: i64,
    pub compacted: i64,
    invalid_count: usize,
    /// etcd panics if a transaction deletes all keys from some key on, and then keeps the value or lease of one.
    /// Each request may do only one of the two.
    may_delete_to_end: bool,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self {
            rng: TestRng::new(seed),
            revision: 1,
            compacted: 0,
            invalid_count: 0,
            may_delete_to_end: false,
        }
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u32) as usize].clone()
    }

    fn one_in(&mut self, n: u32) -> bool {
        self.rng.below(n) == 0
    }

    pub fn request(&mut self) -> (Method, Value) {
        self.may_delete_to_end = self.one_in(3);
        let (id, ttl) = self.pick(&LEASES);
        match self.rng.below(100) {
            0..20 => (client::PUT, self.put()),
            20..44 => (client::RANGE, self.range()),
            44..48 => (client::DELETE, self.delete()),
            48..75 => (client::TXN, self.txn(1)),
            75..77 => {
                let (revision, physical) = (self.some_revision(), self.one_in(2));
                (
                    client::COMPACT,
                    json!({"revision": revision, "physical": physical}),
                )
            }
            77..81 => (client::GRANT, json!({"ID": id, "TTL": ttl})),
            81..83 => (client::REVOKE, json!({"ID": id})),
            83..85 => (client::KEEP_ALIVE, json!({"ID": id})),
            85..89 => (
                client::TIME_TO_LIVE,
                json!({"ID": id, "keys": !self.one_in(3)}),
            ),
            89..91 => (client::LEASES, json!({})),
            91..95 => (client::WATCH, json!({"create_request": self.watch()})),
            _ => self.invalid(),
        }
    }

    fn key(&mut self) -> String {
        base64(self.pick(&KEYS))
    }

    fn value(&mut self) -> String {
        base64(self.pick(&VALUES))
    }

    fn lease(&mut self) -> i64 {
        self.pick(&LEASES).0
    }

    /// Mostly recent, and often at or beside the two ends of the history.
    fn some_revision(&mut self) -> i64 {
        let beside = self.pick(&[-1, 0, 0, 1]);
        match self.rng.below(8) {
            0 | 1 => self.compacted + beside,
            2 => self.revision + beside,
            3 => self.revision + 2,
            _ => (self.revision - i64::from(self.rng.below(30))).max(1),
        }
    }

    /// One key, all keys, a prefix, all from a key on, or two keys in either order.
    fn key_range(&mut self) -> Value {
        let (key, end) = match self.rng.below(8) {
            0..3 => return json!({"key": self.key()}),
            3 | 4 => (base64([0]), base64([0])),
            5 => (base64("a"), base64("b")),
            6 => (self.key(), base64([0])),
            _ => (self.key(), self.key()),
        };
        json!({"key": key, "range_end": end})
    }

    fn set_flags(&mut self, request: &mut Value, one_in: u32, flags: &[&str]) {
        for flag in flags {
            if self.one_in(one_in) {
                request[flag] = json!(true);
            }
        }
    }

    fn range(&mut self) -> Value {
        let mut range = self.key_range();
        self.set_flags(&mut range, 6, &["serializable", "keys_only", "count_only"]);
        if self.one_in(3) {
            range["limit"] = json!(self.pick(&[-1, 1, 1, 2, 3, 5, 100]));
        }
        if self.one_in(2) {
            range["sort_order"] = json!(self.pick(&["NONE", "ASCEND", "DESCEND"]));
            range["sort_target"] = json!(self.pick(&["KEY", "VERSION", "CREATE", "MOD", "VALUE"]));
        }
        for (field, one_in) in [
            ("revision", 4),
            ("min_mod_revision", 10),
            ("max_mod_revision", 10),
            ("min_create_revision", 10),
            ("max_create_revision", 10),
        ] {
            if self.one_in(one_in) {
                range[field] = json!(self.some_revision().to_string());
            }
        }
        range
    }

    fn put(&mut self) -> Value {
        let mut put = json!({"key": self.key()});
        self.set_flags(&mut put, 2, &["prev_kv"]);
        if !self.may_delete_to_end {
            self.set_flags(&mut put, 6, &["ignore_value", "ignore_lease"]);
        }
        if put["ignore_value"].is_null() {
            put["value"] = json!(self.value());
        }
        if put["ignore_lease"].is_null() && self.one_in(3) {
            put["lease"] = json!(self.lease());
        }
        put
    }

    fn delete(&mut self) -> Value {
        let mut delete = self.key_range();
        if delete["range_end"] == base64([0]) && !(self.may_delete_to_end && self.one_in(2)) {
            delete = json!({"key": self.key()});
        }
        self.set_flags(&mut delete, 2, &["prev_kv"]);
        delete
    }

    fn compare(&mut self) -> Value {
        let mut compare = self.key_range();
        let revision = if self.one_in(4) {
            0
        } else {
            self.some_revision()
        };
        let operands = [
            ("VERSION", "version", json!(self.rng.below(4))),
            ("CREATE", "create_revision", json!(revision)),
            ("MOD", "mod_revision", json!(revision)),
            ("VALUE", "value", json!(self.value())),
            ("LEASE", "lease", json!(self.pick(&[0, 0, 1, 2]))),
        ];
        let mut chosen = self.pick(&operands);
        compare["result"] = json!(self.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]));
        compare["target"] = json!(chosen.0);
        if self.one_in(20) {
            // The operand need not belong to the target.
            chosen = self.pick(&operands);
        }
        compare[chosen.1] = chosen.2;
        compare
    }

    fn txn(&mut self, depth: u32) -> Value {
        let count = self.pick(&[0, 1, 1, 1, 2]);
        let compare: Vec<_> = (0..count).map(|_| self.compare()).collect();
        json!({"compare": compare, "success": self.ops(depth), "failure": self.ops(depth)})
    }

    fn ops(&mut self, depth: u32) -> Vec<Value> {
        let count = self.rng.below(4);
        let op = |_| match self.rng.below(if depth < NESTING_MAX { 10 } else { 8 }) {
            0..3 => json!({"request_range": self.range()}),
            3..7 => json!({"request_put": self.put()}),
            7 => json!({"request_delete_range": self.delete()}),
            _ => json!({"request_txn": self.txn(depth + 1)}),
        };
        (0..count).map(op).collect()
    }

    fn watch(&mut self) -> Value {
        let mut watch = self.key_range();
        if self.one_in(12) {
            watch = json!({"key": base64("b"), "range_end": base64(self.pick(&["a", "b"]))});
        }
        self.set_flags(&mut watch, 2, &["prev_kv", "fragment"]);
        watch["start_revision"] = json!(self.some_revision().max(0));
        watch["watch_id"] = json!(self.pick(&[0, 5]));
        if self.one_in(2) {
            watch["filters"] = json!([self.pick(&["NOPUT", "NODELETE"])]);
        }
        watch
    }

    /// Takes each kind of invalid request in turn.
    fn invalid(&mut self) -> (Method, Value) {
        let key = self.key();
        let read = json!({"request_range": {"key": key}});
        let reads = |count| vec![read.clone(); count];
        self.invalid_count += 1;
        match self.invalid_count % 8 {
            0 => (
                self.pick(&[client::PUT, client::RANGE, client::DELETE]),
                json!({}),
            ),
            1 => (
                client::PUT,
                json!({"key": key, "value": key, "ignore_value": true}),
            ),
            2 => (
                client::PUT,
                json!({"key": key, "lease": 1, "ignore_lease": true}),
            ),
            3 => (
                client::PUT,
                json!({"key": key, "value": base64(vec![7; 1_600_000])}),
            ),
            4 => (
                client::GRANT,
                json!({"ID": self.lease(), "TTL": 9_000_000_001_i64}),
            ),
            5 => (client::TXN, json!({"failure": reads(129)})),
            // A nested transaction may have what its parent leaves of the 128 operations.
            6 => {
                let nested = json!({"success": reads(self.pick(&[127, 128]))});
                (client::TXN, json!({"success": [{"request_txn": nested}]}))
            }
            _ => {
                let txns = [
                    json!({"compare": [{}]}),
                    json!({"success": [{}]}),
                    json!({"failure": [read, {"request_put": {}}]}),
                ];
                (client::TXN, self.pick(&txns))
            }
        }
    }
}
