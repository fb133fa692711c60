"""The steps of docs/cluster/upgrade.md, from a cluster and applications of the last release to this build."""

from random import Random

import operations
from harness.tools import SYNOD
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
    assert any("image" in it for it in changes), f"the plan does not name the image among {changes}"
    assert deployment.token() == token, "the API token has changed"


def rebuild_applications(world: World, _: Random) -> None:
    world.image.build()
    world.reboot_guests()
    for service in world.shop.services:
        service.kill()
        service.start()


STEPS = [
    Operation(upgrade_nodes),
    Operation(rebuild_applications, interrupts=GUESTS),
    # It replaces the released simulator.
    Operation(operations.full_restart, interrupts=EVERYONE),
]
