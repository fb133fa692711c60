"""The steps of docs/upgrade.md, from a cluster and applications of release 0.3.0 or 0.4.0 to this build."""

from pathlib import Path
from random import Random

import operations
from deployment import FILES, SCHEDULE, is_release_030
from harness.tools import SYNOD, until
from operations import Operation
from world import EVERYONE, GUESTS, TOKEN_HOLDERS, World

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
    """Unlike real hosts, a released simulator passes on no new variable. That of 0.3.0 also has no gateway."""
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


def upgrade_followed_nodes(world: World, rng: Random) -> None:
    """The applications of release 0.4.0 follow the contract, so they need no new file."""
    world.deployment.install(SYNOD)
    world.deployment.file["authenticate-variables"] = True
    assert "`image`" in world.deployment.deploy("--plan", code=1), "the old image would not start"
    del world.deployment.file["authenticate-variables"]
    operations.upgrade(world, rng)


def authenticate_variables(world: World, _: Random) -> None:
    deployment = world.deployment
    assert "authenticate-variables = true" in deployment.plan, "the plan has not offered it"
    assert not any(it["checks_variables"] for it in deployment.statuses().values())
    deployment.file["authenticate-variables"] = True
    token = deployment.token()
    deployment.deploy("--yes", "--timeout=1s", code=PAUSED)
    assert deployment.token() == token, "the owner has no valid token during the upgrade delay"
    operations.deploy_secret(world)


def steps(binary: Path) -> list[Operation]:
    first = FROM_030 if is_release_030(binary) else FROM_040
    return [*first, Operation(authenticate_variables, interrupts=TOKEN_HOLDERS)]


FROM_040 = [
    Operation(upgrade_followed_nodes),
    Operation(raise_level),
    Operation(rebuild_applications, interrupts=GUESTS),
    Operation(update_simulator, interrupts=EVERYONE),
]
FROM_030 = [
    Operation(upgrade_nodes, interrupts=GUESTS),
    Operation(raise_level),
    Operation(update_simulator, interrupts=EVERYONE),
    Operation(rebuild_applications, interrupts=GUESTS),
    Operation(migrate_directory, interrupts=GUESTS),
    Operation(schedule_backups),
]
