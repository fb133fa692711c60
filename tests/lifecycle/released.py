"""The steps of docs/cluster/upgrade.md, from a cluster and applications of release 0.5.0 to this build."""

import re
from random import Random

import operations
from harness.tools import SYNOD, until
from operations import Operation
from world import EVERYONE, GUESTS, World


def upgrade_nodes(world: World, rng: Random) -> None:
    """The released applications follow the contract, so they need no new file."""
    deployment = world.deployment
    deployment.install(SYNOD)
    assert "restart node" not in deployment.deploy("--plan"), "a new command alone has caused an upgrade"
    token = deployment.token()
    operations.upgrade(world, rng)
    changes = [it for it in deployment.plan.splitlines() if it.startswith("changes")]
    for name in ("image", "anchor-pause", "anchor-reserve"):
        assert any(name in it for it in changes), f"the plan does not name {name} among {changes}"
    assert deployment.token() == token, "the API token has changed"


def raise_level(world: World, _: Random) -> None:
    """With the command that `synod deploy` offers."""
    deployment = world.deployment
    (command,) = re.findall(r"run: synod (upgrade --raise 6 .*)", deployment.deploy("--yes"))
    deployment.synod(*command.split(), "--yes")
    until("level 6", lambda: {it["feature_level"] for it in deployment.statuses().values()} == {6})


def rebuild_applications(world: World, _: Random) -> None:
    world.image.build()
    world.reboot_guests()
    for service in world.shop.services:
        service.kill()
        service.start()


STEPS = [
    Operation(upgrade_nodes),
    Operation(raise_level),
    Operation(rebuild_applications, interrupts=GUESTS),
    # It replaces the released simulator.
    Operation(operations.full_restart, interrupts=EVERYONE),
]
