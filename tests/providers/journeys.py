"""Creation, an upgrade and a replacement, under each kind of trouble."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack

from faults import Fault
from harness.tools import OWNER, Json
from rehearsal import Site

NEW_IMAGE = f"registry.test/synod@sha256:{'b' * 64}"
RUNS_MAX = 40
WRITES = {
    "dstack": {"CreateVm", "UpdateVm", "ShutdownVm", "StartVm", "RemoveVm"},
    "phala": {
        "POST /cvms",
        "POST /apps/ID/instances",
        "PATCH /cvms/ID",
        "DELETE /cvms/ID",
    },
}


def changes(site: Site, paid: Callable[[], int] | None = None) -> Iterator[str]:
    """Edits the file three times. The caller deploys each edit, and this checks the result."""

    def check(transactions: int, orders: int) -> None:
        found = (paid or site.paid)(), len(site.fleet.orders)
        assert found == (transactions, orders), f"expected {transactions} payments and {orders} orders, found {found}"
        site.check_cluster()

    yield "creation"
    # Two contracts, the registration, two hashes and the delay; and a token, a device and an adoption for each node.
    check(15, 3)
    site.keys |= {"image": NEW_IMAGE, "disk": "30GB"}
    yield "upgrade"
    # One hash is allowed, and one removed.
    check(17, 3)
    site.nodes[3] = site.node_on(4)
    yield "replacement"
    # The same for a device, and an adoption.
    check(20, 4)
    assert [it.config.disk_gb for it in site.fleet.cvms] == [30] * 3


def journey(site: Site) -> None:
    for _ in changes(site):
        site.deploy()
    assert [it.boots for it in site.fleet.cvms] == [2, 2, 1]


def oldest_guests(site: Site) -> None:
    site.use_image("dstack-0.6.5")
    journey(site)


def one_cvm(site: Site) -> None:
    """The owner reads a CVM's boot log, and restarts it."""
    site.deploy()
    assert "Boot 1 of synod-2" in site.deploy("--boot-log=synod-2")
    site.deploy("--restart=synod-2")
    site.deploy()
    assert [it.boots for it in site.fleet.cvms] == [1, 2, 1]
    site.refuses("synod-9", "--restart=synod-9")
    site.check_cluster()


def lagging_finality(site: Site) -> None:
    """Finality stands still until the command says that it waits, so a boot before that is always refused."""
    stall = ExitStack()

    def resume_once_it_waits() -> bool:
        if "waiting" in site.output():
            stall.close()
        return False

    for _ in changes(site):
        with stall:
            stall.enter_context(site.chain.without_empty_blocks())
            assert site.run("--yes", kill_if=resume_once_it_waits) == 0
        assert "finalized" in site.output()


def pruned_state(site: Site) -> None:
    """The endpoints cannot show what the KMS sees, so the command waits for a finalized block that must have it."""
    site.fleet.gateway.pruned_block = lambda: site.chain.rpc("eth_getBlockByNumber", "finalized", False)["hash"]
    assert "waiting: the KMS reads the finalized block" in site.deploy()
    site.fleet.cvms[0].stop()
    assert "waiting: the KMS" not in site.deploy()
    site.check_cluster()


class FailEachOnce:
    """Fails each kind of request at its first use. Outside a repair, it also fails once after each other kind."""

    def __init__(self, site: Site, fault: Fault) -> None:
        self._site, self._fault = site, fault
        self.failed: set[tuple[str, str]] = set()
        self.begin_run()

    def begin_run(self) -> None:
        self._previous, self._is_repairing = "", False

    def __call__(self, request: str) -> Fault | None:
        place, self._previous = (self._previous, request), request
        if self._is_repairing and any(it == request for _, it in self.failed):
            self._is_repairing = any(it.status != "running" for it in self._site.fleet.cvms)
            return None
        if place in self.failed:
            return None
        self.failed.add(place)
        self._is_repairing = True
        return self._fault


def with_faults(site: Site, fault: Fault, edits: Iterator[str]) -> None:
    failed = set()
    for _ in edits:
        site.stand_in.fault = faults = FailEachOnce(site, fault)
        injected = 0
        while site.run("--yes") != 0:
            assert len(faults.failed) > injected, "a repeat failed without a new fault"
            injected = len(faults.failed)
            faults.begin_run()
        failed |= {request for _, request in faults.failed}
    assert failed > WRITES[site.provider], f"only these requests failed: {failed}"


def lost_requests(site: Site) -> None:
    with_faults(site, Fault.REQUEST_LOST, changes(site))


def lost_answers(site: Site) -> None:
    with_faults(site, Fault.ANSWER_LOST, changes(site))


class Miner:
    """Mines in the chain's place, and asks for a kill at each new transaction of the owner."""

    def __init__(self, site: Site) -> None:
        self._site, self._mined_at = site, 0.0
        self.killed_at: set[int] = set()

    def __call__(self) -> bool:
        chain, output = self._site.chain, self._site.output()
        nonce = next((int(it["nonce"], 16) for it in chain.pending() if it["from"] == OWNER), None)
        if nonce is not None and nonce not in self.killed_at:
            self.killed_at.add(nonce)
            # Every other transaction stays pending until the next run has met it.
            if nonce % 2:
                chain.rpc("evm_mine")
            return True
        is_held = nonce is not None and "transaction 0x" not in output and "waiting" not in output
        if not is_held and time.monotonic() > self._mined_at + 1:
            self._mined_at = time.monotonic()
            chain.rpc("evm_mine")
        return False


def kills(site: Site) -> None:
    for _ in changes(site):
        miner = Miner(site)
        with site.chain.without_mining():
            assert any(site.run("--yes", kill_if=miner) == 0 for _ in range(RUNS_MAX))
        assert miner.killed_at


def stuck_transaction(site: Site) -> None:
    """No block takes the killed run's registration, so the repeat must replace it, with enough gas."""
    chain = site.chain

    def mine_contracts() -> bool:
        nonces = [int(it["nonce"], 16) for it in chain.pending()]
        if nonces and nonces[0] < 2:
            chain.rpc("evm_mine")
        return nonces == [2]

    with chain.without_mining():
        site.run("--yes", kill_if=mine_contracts)
        stuck = chain.pending()
        site.run("--yes", kill_if=lambda: chain.pending() != stuck)
        chain.rpc("evm_mine")
    assert chain.payments()[2]["hash"] != stuck[0]["hash"]
    site.deploy()
    assert site.paid() == 15


def safe_as_owner(site: Site) -> None:
    site.keys["owner"] = safe = site.chain.deploy("Safe")
    executed: list[Json] = []

    def batch() -> list[Json]:
        return list(json.loads((site.folder / "deploy/safe-batch.json").read_text())["transactions"])

    for change in changes(site, paid=lambda: site.paid() + len(executed)):
        # Exactly what funds the new nodes.
        site.chain.transact({"to": safe, "value": hex({"creation": 3, "replacement": 1}.get(change, 0) * 10**16)})
        while code := site.run("--yes"):
            assert code == 3, f"exit code {code}"
            calls = batch()
            assert calls and not any(it in executed for it in calls), calls
            site.deploy(code=3)
            assert batch() == calls, "a repeat before the signatures changed the batch"
            tuples = ",".join(f"({it['to']},{it['value']},{it['data']})" for it in calls)
            site.chain.send(safe, "execute((address,uint256,bytes)[])", f"[{tuples}]")
            executed.extend(calls)
    (owner,) = site.chain.call("latest", f"0x{site.fleet.cvms[0].config.app}", "owner()(address)")
    assert (owner.lower(), site.paid()) == (safe, 2)
