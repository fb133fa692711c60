// The parts of the API's JSON that the console reads. docs/openapi.json has the full schemas. Only the type checker
// loads this file.

/**
 * @typedef {object} Status
 * @property {number} token_id
 * @property {string} phase
 * @property {string} summary
 * @property {number} term
 * @property {number | null} leader_token
 * @property {boolean} is_leader
 * @property {boolean} takes_writes
 * @property {boolean} muted
 * @property {boolean} can_write
 * @property {number} counter_value
 * @property {number} required_votes
 * @property {number} recoveries
 * @property {{ code: string, cause: string, action: string }[]} [conditions]
 * @property {boolean} can_elect_without_chain
 * @property {boolean} [checks_variables]
 * @property {{ distrusted: { token_id: number, reason: string, detail: string }[] } | null} signing
 * @property {{ remedy: string }[]} missing
 * @property {{ chain_id: number, block: number | null, reachable: boolean, gas: Gas | null }} chain
 * @property {Usage | null} usage
 * @property {Anchor | null} anchor
 * @property {{ log_id: string | null, applied: number }} log
 * @property {{ term: number, leader: number, tx: string, block: number, voted_muted: number[] }[]} log_terms
 * @property {{ token_id: number, check: string, expected: string, found: string }[]} rejected_by
 * @property {{ state: string, detail: string } | null} tcb
 * @property {{ count: number, total_us: number }} commit_latency
 */

/** @typedef {{ balance: string, elections_left: number, low: boolean }} Gas */

/**
 * @typedef {{ size: number, interval_s: number, block_time: number | null, overdue: boolean, conflict: boolean }} Anchor
 */

/**
 * @typedef {object} Usage
 * @property {number} writes
 * @property {number} keys
 * @property {number} size_bytes
 * @property {number} quota_bytes
 * @property {number} leases
 * @property {number} watchers
 * @property {number} apps
 * @property {number} apps_size_bytes
 * @property {number} apps_quota_bytes
 */

/** @typedef {{ standing: string, verdict: string, until: number }} Evidence */

/**
 * @typedef {object} Member
 * @property {number} token_id
 * @property {string} name
 * @property {string} wallet_address
 * @property {string} state
 * @property {boolean} [left]
 * @property {boolean} seated
 * @property {boolean} muted
 * @property {number} applied
 * @property {string | null} http
 * @property {number | null} last_heard_ms
 * @property {Evidence} evidence
 */

/** @typedef {{ part: string, name: string, expected: string, found: string, outcome: string }} Check */

/**
 * @typedef {object} Trade
 * @property {string} id
 * @property {string} type
 * @property {number} proposer
 * @property {number} with
 * @property {number} payer
 * @property {number} payee
 * @property {number} amount
 * @property {string | null} price
 * @property {string | null} note
 * @property {string} status
 * @property {string | null} reason
 * @property {boolean} asks_you
 * @property {number | null} index
 * @property {number | null} timestamp
 */

/** @typedef {{ index: number, timestamp: number, count: number, new_value: number, leader: string }} Increment */

/**
 * @typedef {object} Balances
 * @property {{ token_id: number, balance: number }[]} balances
 * @property {number} total
 * @property {number} total_wh
 * @property {number} issued_wh
 */

/** @typedef {{ token_id: number, incarnation: number, sequence: number }} ClockEntry */

/**
 * @typedef {object} TraceRecord
 * @property {number} time_us
 * @property {string} event
 * @property {string} [kind]
 * @property {string} [id]
 * @property {number} [peer]
 * @property {number} [term]
 * @property {number} [count]
 * @property {string} [trade]
 * @property {ClockEntry[]} [clock]
 * @property {ClockEntry[]} [delivered]
 * @property {ClockEntry[]} [waits_for]
 */

/**
 * A trace record, with the node that made it and a key that is unique in the page.
 * @typedef {TraceRecord & { node: number, key: string }} TraceEvent
 */

/**
 * `GET /lab`, which only `synod up` serves.
 * @typedef {object} Lab
 * @property {{ id: number, url: string, state: "running" | "paused" | "stopped" }[]} nodes
 * @property {number[][] | null} partition
 * @property {number} loss_percent
 * @property {number} delay_ms
 * @property {{ from: number, to: number, delay_ms: number }[]} held
 */

/**
 * A key of etcd's JSON gateway, which writes bytes in base64 and numbers as strings, and leaves out default values.
 * @typedef {object} KeyValue
 * @property {string} key
 * @property {string} [value]
 * @property {string} create_revision
 * @property {string} mod_revision
 * @property {string} version
 * @property {string} [lease]
 */

/** @typedef {{ header: { revision: string }, kvs?: KeyValue[], count?: string, more?: boolean }} Range */

/** @typedef {{ time: number, value: number }} Sample */

/** @typedef {"ok" | "warn" | "bad" | "info" | "rejected" | "neutral"} Tone */

export {};
