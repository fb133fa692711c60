"""What happens to a cluster in a year. To add an operation, write its function and add it to `TABLE`."""

import json
import os
import random
import re
import shutil
import signal
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random

from deployment import FILES, HOSTS
from harness import clusters
from harness.tools import ROOT, run, until
from workload import Workload
from world import EVERYONE, TOKEN_HOLDERS, World

# After a node is added or removed. Protected applications would need every one of three.
VOTERS = range(4, 7)
KEYSTORE = " --keystore owner.json"
GUIDE = ROOT / "docs/start/production.md"


def upgrade(world: World, rng: Random) -> None:
    deployment, before = world.deployment, world.deployment.incarnations()
    deployment.file["image"] = f"synod@sha256:{rng.randbytes(32).hex()}"
    deployment.apply()
    assert all(it > before[node] for node, it in deployment.incarnations().items()), "a node has not restarted"


def change_quota(world: World, rng: Random) -> None:
    deployment, quota_mib = world.deployment, rng.randrange(64, 1024)
    before = deployment.incarnations()
    deployment.file.setdefault("options", {})["kv-quota"] = f"{quota_mib}MiB"
    deployment.apply()
    wanted = quota_mib << 20
    until("the quota", lambda: all(it["usage"]["quota_bytes"] == wanted for it in deployment.statuses().values()))
    assert deployment.incarnations() == before, "a node has restarted"


def add_host(world: World, _: Random) -> None:
    deployment = world.deployment
    deployment.tokens += 1
    deployment.nodes[str(deployment.tokens)] = {"host": deployment.free_hosts.pop(0)}
    deployment.apply()


def replace_host(world: World, rng: Random) -> None:
    deployment = world.deployment
    node = deployment.nodes[rng.choice(list(deployment.nodes))]
    deployment.free_hosts.append(node["host"])
    node["host"] = deployment.free_hosts.pop(0)
    deployment.apply()


def replace_all_hosts(world: World, _: Random) -> None:
    """Afterwards no client knows the address of any node."""
    deployment = world.deployment
    for node in deployment.nodes.values():
        deployment.free_hosts.append(node["host"])
        node["host"] = deployment.free_hosts.pop(0)
        deployment.apply()


def lose_host(world: World, rng: Random) -> None:
    """The host is gone for good, with its disk. Its node comes back on another."""
    deployment = world.deployment
    node = rng.choice(list(deployment.nodes))
    name = deployment.destroy(node)
    deployment.synod("contract", "deactivate", node, "--yes")
    table = deployment.nodes.pop(node)
    deployment.await_health()
    deployment.free_hosts.append(table["host"])
    deployment.nodes[node] = {"host": deployment.free_hosts.pop(0)}
    deployment.apply(f"--absent={name}")


def remove_host(world: World, rng: Random) -> None:
    deployment = world.deployment
    node = rng.choice(list(deployment.nodes))
    connection = deployment.connection(node)
    deployment.free_hosts.append(deployment.nodes.pop(node)["host"])
    assert "synod leave" in deployment.deploy("--plan", code=1)
    deployment.synod("leave", "--refund", "--yes", f"--token={node}", *connection)
    deployment.apply()


def rotate_keys(world: World, _: Random) -> None:
    before = set(world.notes.upgrade_snapshots() if world.notes else ())
    world.deployment.file["kms-epoch"] += 1
    # The application's copies start again with new keys, so none has survived the cold start.
    world.deployment.apply("--restart-all", code=3 if world.notes else 0)
    world.deployment.announced("Reboot")
    if world.notes:
        world.notes.approve()
        world.deployment.apply()
        assert set(world.notes.upgrade_snapshots()) > before, "the rotation has taken no snapshot, or has lost one"
    # A rotation is a cold start, which only the running copy can accept.
    world.guestbook.check()
    world.reboot_guests()


def new_token(world: World, rng: Random) -> None:
    (FILES / "api-token").write_text(rng.randbytes(32).hex())
    compose = (FILES / "app-compose.json").read_text()
    world.deployment.apply()
    assert (FILES / "app-compose.json").read_text() == compose, "a new token has caused an upgrade"
    assert "variables-secret" in world.deployment.plan, "the plan does not say how to withdraw a stolen token"
    hand_out_token(world)


def new_secret(world: World, _: Random) -> None:
    """The secret of the nodes' variables is lost, or a token was stolen."""
    (FILES / "variables-secret").unlink()
    deploy_secret(world)


def deploy_secret(world: World) -> None:
    assert 'etcd user "shop"' in world.deployment.apply(), "the command has not listed the users"
    assert all(it["checks_variables"] for it in world.deployment.statuses().values())
    hand_out_token(world)


def hand_out_token(world: World) -> None:
    world.deployment.announced("api-token")
    for url in world.deployment.urls().values():
        check_refused(" 401 ", lambda url=url: world.image.request(f"{url}/increment?forward=true", {}))
    world.image.hand_out("api-token")


def new_password(world: World, rng: Random) -> None:
    """Another user's sessions must not notice it."""
    shop, password = world.shop, rng.randbytes(8).hex()
    old, shop.auditor = shop.auditor, f"auditor:{password}"
    shop.as_root("user", "passwd", "auditor", "--interactive=false", stdin=password)
    check_refused("authentication failed", lambda: run(*shop.etcdctl(old, "get", "/shop/open")))


def backup(world: World, rng: Random) -> None:
    """The schedule must still run, and the backups of earlier operations must still restore."""
    deployment, began = world.deployment, time.time()
    node = rng.choice(list(deployment.nodes))
    connection = [*deployment.connection(node), f"--http-token=file:{FILES}/api-token"]
    deployment.synod("snapshot", "save", f"{rng.randbytes(4).hex()}.backup", *connection)
    for file in Path().glob("*.backup"):
        deployment.synod("snapshot", "status", file)
        deployment.synod("snapshot", "verify", file, *connection)
    until("a scheduled backup", lambda: (deployment.get(node, "/backups")["last"] or {}).get("time", 0) > began)


def undo_mistake(world: World, rng: Random) -> None:
    """Deleted keys return from a scheduled backup. The undo covers the applications' keys, and must not harm them."""
    deployment, node = world.deployment, rng.choice(list(world.deployment.nodes))

    def admin(*words: str) -> str:
        return deployment.synod(*words, f"--deployment={FILES}")

    for number in range(3):
        admin("kv", "put", f"/prices/{number}", rng.randbytes(8).hex())
    before = admin("kv", "get", "/prices/", "--prefix")
    index = max(it["log"]["applied"] for it in deployment.statuses().values())

    def newer_backups() -> list[str]:
        return [it["url"] for it in json.loads(admin("snapshot", "list", "--json")) if it["index"] >= index]

    saved = until("a scheduled backup", newer_backups)[0]
    admin("kv", "del", "/prices/", "--prefix")
    admin("snapshot", "undo", saved, "--prefix=/", "--yes", *deployment.connection(node))
    assert admin("kv", "get", "/prices/", "--prefix") == before, "the keys have not returned"


def crash_node(world: World, rng: Random) -> None:
    world.deployment.kill([rng.choice(list(world.deployment.nodes))])


def crash_leader(world: World, _: Random) -> None:
    world.deployment.kill([world.deployment.leader()])


def crash_beside_dead_node(world: World, rng: Random) -> None:
    """Of four strict voters, too few can confirm the restarted one. The running copy goes on after the cold start."""
    deployment = world.deployment
    if len(deployment.nodes) == 3:
        add_host(world, rng)
    dead, crashed = rng.sample(list(deployment.nodes), 2)
    before = deployment.incarnations()[crashed]
    deployment.power_off(dead)
    os.kill(deployment.pid(crashed), signal.SIGKILL)
    until(f"node {crashed}", lambda: deployment.get(crashed, "/status")["incarnation"] > before)
    world.guestbook.check()
    deployment.apply()


def convict_leader(world: World, rng: Random) -> None:
    """The leader signs two histories, and the owner replaces it with the commands of the production guide."""
    deployment = world.deployment
    liar = deployment.leader()
    witness = rng.choice([it for it in deployment.nodes if it != liar])
    socket = deployment.folder(liar) / "data/control.sock"
    until("a lie", lambda: run("curl", "-sSf", "-XPOST", "--unix-socket", socket, "http://localhost/control/lie"))

    def is_replaced() -> bool:
        status = deployment.get(witness, "/status")
        convicted = [str(it["token_id"]) for it in status["signing"]["distrusted"] if it["reason"] == "contradiction"]
        return convicted == [liar] and status["leader_token"] not in (None, int(liar))

    until("the conviction", is_replaced)
    world.guestbook.check()
    blocks = re.findall(r"run by tests/lifecycle/operations.py -->\n```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    # The simulator needs no key, and nobody answers a question here.
    evict, replace = (it.replace("owner.json\n", "owner.json --yes\n").replace(KEYSTORE, "") for it in blocks)
    evict = re.sub(r"LIAR=.*", f"LIAR={liar} WITNESS={witness}", evict)
    # A proof from the simulator verifies with exit code 3.
    shell = f'synod() {{ {deployment.program} "$@" || [ "$1$?" = verify3 ]; }}; export SYNOD_DEPLOYMENT={FILES}\n'
    run("sh", "-ec", shell + evict)
    table = deployment.nodes.pop(liar)
    deployment.await_health()
    deployment.free_hosts.append(table["host"])
    deployment.nodes[liar] = {"host": deployment.free_hosts.pop(0)}
    deployment.deploy("--plan")
    run("sh", "-ec", shell + replace)
    until("the new node's acquittal", lambda: not deployment.get(witness, "/status")["signing"]["distrusted"])


def crash_guard(world: World, _: Random) -> None:
    world.guestbook.crash_active_copy()


def power_cut(world: World, _: Random) -> None:
    world.deployment.kill(list(world.deployment.nodes))


def damage_disks(world: World, _: Random) -> None:
    """After a power cut, each node has a wrong bit in another entry."""
    deployment, before = world.deployment, world.deployment.incarnations()
    values = {node: f"damage {node}.{before[node]}" for node in deployment.nodes}

    def applied() -> list[int]:
        return [it["log"]["applied"] for it in deployment.statuses().values()]

    def has_repaired(node: str) -> bool:
        status = deployment.get(node, "/status")
        return status["incarnation"] > before[node] and any(it["code"] == "log_damaged" for it in status["conditions"])

    for value in [*values.values(), "a later write"]:
        world.shop.as_root("put", "/damage", value)
        index = max(applied())
        until("the put", lambda index=index: min(applied()) >= index)
    with clusters.stopped([deployment.pid(node) for node in deployment.nodes], then=signal.SIGKILL):
        for node, value in values.items():
            for file in deployment.folder(node).glob("data/log/segment.*"):
                file.write_bytes(file.read_bytes().replace(value.encode(), value.capitalize().encode()))
    for node in deployment.nodes:
        until(f"the repair of node {node}", lambda node=node: has_repaired(node))


def blackout(world: World, rng: Random) -> None:
    """The applications lose power too, so no copy can tell that the cluster has lost nothing."""

    def restart_nodes() -> None:
        power_cut(world, rng)
        world.deployment.await_health()
        world.guestbook.approve_start()

    world.reboot_guests(meanwhile=restart_nodes)


def full_restart(world: World, _: Random) -> None:
    """The chain and the guest agents stop too."""
    world.deployment.deploy("--stop")
    world.deployment.apply()
    if world.notes:
        world.notes.approve()


def upgrade_application(world: World, rng: Random) -> None:
    assert world.notes
    world.notes.upgrade(rng.randrange(2, 10**9))


def move_application(world: World, rng: Random) -> None:
    assert world.notes
    hosts = world.notes.table["host"].values()
    rng.choice(list(hosts))["host"] = rng.choice([it for it in HOSTS if {"host": it} not in hosts])
    world.deployment.apply()


def crash_application(world: World, _: Random) -> None:
    assert world.notes
    world.notes.crash_serving_copy()


def lose_every_disk(world: World) -> None:
    """Ends a seed, because the other applications go back to the backup. This one has its newest data in its bucket."""
    assert world.notes
    deployment = world.deployment
    deployment.synod("snapshot", "save", "last.backup", f"--deployment={FILES}")
    world.notes.check()
    world.stop()
    for disk in [*FILES.glob("simulator/vms/*/data"), *FILES.glob("simulator/docker/*")]:
        shutil.rmtree(disk)
    # A scheduled backup may have followed this one.
    output = deployment.apply("--restore=last.backup", "--discard-newer-writes", code=3)
    assert "notes WAITS for an approval" in output
    assert "app notes" in run(deployment.program, "check", f"--deployment={FILES}", code=1, with_errors=True)
    world.notes.approve()
    world.notes.services[0].start()
    until("the newest notes", lambda: world.notes and (world.notes.verify() or True))


def lose_writes(world: World, _: Random) -> None:
    """Rolls every disk back within one term, which the anchor does not reveal. It shows that the checks can fail."""
    deployment = world.deployment
    logs = [deployment.folder(node) / "data/log" for node in deployment.nodes]
    pids = [deployment.pid(node) for node in deployment.nodes]
    clusters.copy_logs(pids, logs)
    world.check("before the rollback")
    with clusters.stopped(pids, then=signal.SIGKILL):
        clusters.roll_logs_back(logs)


def check_refused(reason: str, attempt: Callable[[], object]) -> None:
    try:
        attempt()
    except OSError as why:
        assert reason in str(why), why
    else:
        raise AssertionError("the old credential still works")


@dataclass(frozen=True)
class Operation:
    run: Callable[[World, Random], None]
    # The applications that may be unable to write until the operation ends.
    interrupts: tuple[type[Workload], ...] = ()
    added_voters: int = 0
    is_random: bool = True


TABLE = [
    Operation(upgrade),
    Operation(change_quota),
    Operation(add_host, added_voters=1),
    Operation(replace_host),
    Operation(replace_all_hosts, is_random=False),
    Operation(lose_host),
    Operation(remove_host, added_voters=-1),
    Operation(rotate_keys, interrupts=EVERYONE),
    Operation(new_token, interrupts=TOKEN_HOLDERS),
    Operation(new_secret, interrupts=TOKEN_HOLDERS),
    Operation(new_password),
    Operation(backup),
    Operation(undo_mistake),
    Operation(crash_node),
    Operation(crash_leader),
    Operation(crash_beside_dead_node, interrupts=EVERYONE),
    Operation(convict_leader),
    Operation(crash_guard),
    Operation(upgrade_application),
    Operation(move_application),
    Operation(crash_application),
    Operation(power_cut, interrupts=EVERYONE),
    Operation(damage_disks, interrupts=EVERYONE),
    Operation(blackout, interrupts=EVERYONE),
    Operation(full_restart, interrupts=EVERYONE),
    Operation(lose_writes, interrupts=EVERYONE, is_random=False),
]
ALL = {it.run.__name__: it for it in TABLE}


def first_voters(seed: int) -> int:
    return 5 if seed % 3 == 0 else 4


def random_order(seed: int, length: int, voters: int) -> list[str]:
    """Draws from shuffled decks, so that a long order has every operation."""
    rng, deck, order = random.Random(seed), [], []
    while len(order) < length:
        if drawn := next((it for it in deck if not it.added_voters or voters + it.added_voters in VOTERS), None):
            deck.remove(drawn)
            voters += drawn.added_voters
            order.append(drawn.run.__name__)
        else:
            new = [it for it in TABLE if it.is_random]
            deck += rng.sample(new, len(new))
    return order
