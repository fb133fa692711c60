"""What only Phala Cloud does: it rewrites the compose file, restricts init scripts, and has the state `error`."""

import json
from dataclasses import replace
from unittest.mock import patch

from faults import Fault
from guest import OS_IMAGE, Config, Cvm
from harness.tools import Json
from journeys import NEW_IMAGE, journey
from phala_cloud import DEFAULTS, INIT_SCRIPTS
from programs import sha256
from rehearsal import Site

HARMFUL: list[Json] = [
    {"pre_launch_script": DEFAULTS["pre_launch_script"]},
    {"init_script": None},
    {"requirements": None},
    {"key_provider_id": "3059"},
    {"allowed_envs": ["BASH_ENV"]},
    {"docker_compose_file": "services:\n  shell:\n    image: busybox\n"},
    {"unsafe_allow_disk_migration": True},
]


def _other_app(site: Site) -> Cvm:
    """A stopped CVM in the same account, whose file shows what the service adds."""
    return site.fleet.order("other-app", site.fleet.hosts[4], Config("77" * 20, _file(site), {}, OS_IMAGE, 1, 2048, 20))


def _file(site: Site) -> str:
    return site.cloud.rewritten({"docker_compose_file": "services: {}\n"})


def harmless_rewrite(site: Site) -> None:
    site.cloud.rewrite = {"default_gateway_domain": "gateway1.test"}
    # Provisioning returns only a hash, so the file cannot be audited yet.
    site.refuses("audit")
    with patch.dict(site.keys, {"compose-keys": json.dumps(site.cloud.rewrite)}):
        site.deploy("--plan")
    other = _other_app(site)
    site.deploy()
    site.cloud.delete(other)
    site.check_cluster()
    site.keys["image"] = NEW_IMAGE
    site.deploy()
    site.check_cluster()


def harmful_rewrite(site: Site) -> None:
    other = _other_app(site)
    for keys in HARMFUL:
        with patch.object(site.cloud, "rewrite", keys):
            other.config = replace(other.config, compose=_file(site))
            site.refuses("Phala")
            # Nor can the owner accept it.
            with patch.dict(site.keys, {"compose-keys": json.dumps(keys)}):
                site.refuses("compose-keys")
    site.cloud.delete(other)
    site.deploy()
    for keys in HARMFUL:
        with patch.object(site.cloud, "rewrite", keys), patch.dict(site.keys, image=NEW_IMAGE):
            site.refuses("Phala")
    site.check_cluster()


def platform_scripts_only(site: Site) -> None:
    """Phala's clean-up erases Docker's volumes, and the data must survive the upgrade's reboots."""
    script = INIT_SCRIPTS["docker_cleanup"]
    for habit in ("refuse", "drop"):
        site.cloud.own_init_scripts = habit
        site.refuses(sha256(script))
    assert (site.folder / "deploy/docker_cleanup.sh").read_text() == script
    site.keys["cleanup-script"] = sha256("another script")
    site.refuses("cleanup-script")
    site.keys["cleanup-script"] = sha256(script)
    journey(site)
    # Without the key, the nodes would look for their data in an empty volume.
    del site.keys["cleanup-script"]
    site.refuses("cleanup-script")


def error_state(site: Site) -> None:
    """A failed CVM is started again, with or without an upgrade, even though the first start fails."""
    faults: list[Fault] = []
    site.stand_in.fault = lambda request: faults.pop() if faults and request.endswith("/start") else None
    site.deploy()
    for cvm, image, fault in zip(site.fleet.cvms[1:], (site.keys["image"], NEW_IMAGE), Fault, strict=True):
        faults.append(fault)
        site.cloud.fail(cvm)
        site.keys["image"] = image
        site.deploy()
        site.check_cluster()
        assert not faults
