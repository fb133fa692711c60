//! A chain on several replicas, over real sockets. Loopback addresses stand in for the machines.

use crate::lan::exchange;
use serde_json::{Value, json};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use synod_devchain::{
    Door, JoinError, Replica, ReplicaSettings, Running, door_path, serve_replica,
};
use tempfile::TempDir;

const KEY: [u8; 32] = [0x5a; 32];

struct Machine {
    node: u8,
    dir: TempDir,
    address: SocketAddr,
    running: Option<(Running, Arc<Replica>)>,
}

impl Machine {
    async fn new(node: u8) -> Self {
        let free = TcpListener::bind(SocketAddr::from(([127, 0, 9, node], 0))).unwrap();
        let (dir, address) = (tempfile::tempdir().unwrap(), free.local_addr().unwrap());
        drop(free);
        let mut machine = Self {
            node,
            dir,
            address,
            running: None,
        };
        machine.start().await;
        machine
    }

    async fn start(&mut self) {
        let settings = ReplicaSettings {
            dir: self.dir.path().to_owned(),
            node: self.node.into(),
            address: self.address,
            key_path: door_path(&KEY),
        };
        let (mut server, replica) = serve_replica(([127, 0, 0, 1], 0).into(), settings)
            .await
            .unwrap();
        server
            .open(Door::new(KEY, String::new()), Some(self.address))
            .await
            .unwrap();
        self.running = Some((server, replica));
    }

    async fn stop(&mut self) {
        self.running.take().unwrap().0.stop().await;
    }

    fn replica(&self) -> &Arc<Replica> {
        &self.running.as_ref().unwrap().1
    }

    async fn join(&self, through: &Self) -> Result<(), JoinError> {
        self.replica().set_discovered(vec![through.address]);
        self.replica().join().await
    }

    /// Returns `None` if the chain is unavailable.
    async fn call(&self, method: &str, params: Value) -> Option<Value> {
        let to = self.running.as_ref().unwrap().0.address();
        let call = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
        let (status, _, response) = exchange(
            to,
            &format!("POST / HTTP/1.1\r\nHost: {to}"),
            &call.to_string(),
        )
        .await;
        assert!([200, 503].contains(&status), "{status}");
        (status == 200).then(|| response["result"].clone())
    }

    /// Mines a block that no other replica would produce, and returns it.
    async fn mine(&self) -> Option<Value> {
        self.call("evm_increaseTime", json!([1_000 * u64::from(self.node)]))
            .await?;
        self.call("eth_getBlockByNumber", json!(["latest", false]))
            .await
    }

    async fn has(&self, block: &Value) -> bool {
        let found = self
            .call("eth_getBlockByNumber", json!([block["number"], false]))
            .await;
        found.unwrap() == *block
    }
}

async fn three() -> [Machine; 3] {
    let machines = [
        Machine::new(1).await,
        Machine::new(2).await,
        Machine::new(3).await,
    ];
    machines[0].replica().bootstrap().await.unwrap();
    machines[1].join(&machines[0]).await.unwrap();
    // The third knows only a replica that is not the primary.
    machines[2].join(&machines[1]).await.unwrap();
    machines
}

#[tokio::test]
async fn no_block_that_a_client_has_seen_is_lost_with_any_one_machine() {
    let mut machines = three().await;
    let mut seen = vec![machines[0].mine().await.unwrap()];
    for lost in [0, 1, 2, 0] {
        machines[lost].stop().await;
        seen.push(machines[(lost + 1) % 3].mine().await.unwrap());
        machines[lost].start().await;
        for block in &seen {
            assert!(machines[lost].has(block).await, "{block}");
        }
    }
}

#[tokio::test]
async fn a_minority_serves_nothing_and_its_own_blocks_are_dropped() {
    let [mut one, mut two, mut three] = three().await;
    two.stop().await;
    three.stop().await;
    assert_eq!(one.mine().await, None);
    one.stop().await;
    two.start().await;
    assert_eq!(two.mine().await, None);
    three.start().await;
    let block = two.mine().await.unwrap();
    three.stop().await;
    one.start().await;
    assert!(one.has(&block).await);
}

#[tokio::test]
async fn a_new_machine_replaces_a_member_only_while_that_is_down() {
    let [mut one, two, mut three] = three().await;
    let successor = Machine::new(3).await;
    let refused = successor.join(&one).await;
    assert!(matches!(refused, Err(JoinError::NumberInUse(at)) if at == three.address));
    three.stop().await;
    successor.join(&one).await.unwrap();
    let block = one.mine().await.unwrap();
    one.stop().await;
    assert!(two.has(&block).await);
}

#[tokio::test]
async fn a_newcomer_joins_although_it_has_promised_a_failed_candidate() {
    let [one, ..] = &three().await;
    let newcomer = Machine::new(4).await;
    let ballot = json!({ "round": 9, "id": 1 });
    let position = json!({ "accepted": ballot, "members_version": 1, "block": 0 });
    let (to, path) = (newcomer.address, door_path(&KEY));
    let (_, _, state) = exchange(
        to,
        &format!("POST {path}/replica HTTP/1.1\r\nHost: {to}"),
        &json!({ "Promise": [ballot, position] }).to_string(),
    )
    .await;
    assert_eq!(state["promised"], ballot);

    let block = one.mine().await.unwrap();
    let first = newcomer.join(one).await;
    assert!(matches!(first, Err(JoinError::Unavailable(_))));
    newcomer.join(one).await.unwrap();
    assert!(newcomer.has(&block).await);
}
