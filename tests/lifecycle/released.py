"""The steps of docs/upgrade.md, from a cluster and applications of release 0.3.0 to this build."""

from pathlib import Path
from random import Random

import operations
from deployment import FILES, SCHEDULE
from harness.tools import SYNOD, until
from operations import Operation
from world import EVERYONE, GUESTS, World

PAUSED = 3


def upgrade_nodes(world: World, _: Random) -> None:
    """The released guard and sidecar keep running, on the pinned policy that the owner hands out."""
    deployment = world.deployment
    token = f"--http-token=file:{FILES}/api-token"
    deployment.synod("snapshot", "save", "released.backup", *deployment.connection("1"), token)
    deployment.install(SYNOD)
    deployment.file["image"] = f"synod@sha256:{'4' * 64}"
    # A timeout below the upgrade delay makes the command pause, as it does for a real delay.
    deployment.plan = deployment.deploy("--yes", "--timeout=1s", code=PAUSED)
    deployment.announced("policy.toml")
    world.image.hand_out("policy.toml")
    world.reboot_guests()
    deployment.apply()


def raise_level(world: World, _: Random) -> None:
    deployment = world.deployment
    deployment.synod("upgrade", "--raise=5", "--token=1", "--yes", *deployment.connection("1"))
    until("level 5", lambda: {it["feature_level"] for it in deployment.statuses().values()} == {5})


def update_simulator(world: World, _: Random) -> None:
    """Real gateways have the cluster's address already. The released simulator does not."""
    operations.full_restart(world, Random())


def rebuild_applications(world: World, _: Random) -> None:
    """For the last time, with the files that follow the cluster."""
    world.deployment.file["clients"] = "follow"
    world.deployment.apply()
    world.image.build()
    world.reboot_guests()
    for service in world.shop.services:
        service.kill()
        service.start()


def migrate_directory(world: World, _: Random) -> None:
    """No guard of release 0.3.0 runs any more."""
    world.reboot_guests(meanwhile=world.guestbook.migrate)
    until("format 2", lambda: any("has format 2" in it.read_text() for it in Path().glob("guard-*.log")))


def schedule_backups(world: World, _: Random) -> None:
    world.deployment.file["backup"] = SCHEDULE
    world.deployment.apply()


STEPS = [
    Operation(upgrade_nodes, interrupts=GUESTS),
    Operation(raise_level),
    Operation(update_simulator, interrupts=EVERYONE),
    Operation(rebuild_applications, interrupts=GUESTS),
    Operation(migrate_directory, interrupts=GUESTS),
    Operation(schedule_backups),
]
