"""Faults that `synod deploy` must report before it pays, orders or stops anything."""

import json
import shutil
import threading
from unittest.mock import patch

import registry
from faults import ConnectionLost
from harness.tools import until
from journeys import NEW_IMAGE
from programs import sha256
from rehearsal import Site

# The generator of secp256k1, as the key of another KMS.
OTHER_KEY = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"


def early_faults(site: Site) -> None:
    """Runs with Base's chain id, where no check is relaxed."""
    host, world = site.fleet.hosts[3], site.kms.world
    with patch.dict(site.options, {"insecure-simulator-root": world.quote_root}):
        site.refuses("insecure-simulator-root")
    with patch.object(host, "is_down", True):
        site.refuses(site.nodes[3]["host"])
    with patch.object(host, "images", ["dstack-0.6.5"]):
        site.refuses(site.keys["os-image"])
    for key, value in [
        ("os-image-hash", "5" * 64),
        ("kms-contract", site.kms.deploy_contract("", "")),
        ("disk", "1GB"),
        ("delay", "24"),
        ("fund", "0.000001"),
    ]:
        with patch.dict(site.keys, {key: value}):
            site.refuses(key)
    with patch.dict(site.keys):
        del site.keys["backup"]
        site.refuses('backup = "none"')
    with patch.dict(site.keys, {"kms-contract": site.kms.deploy_contract(OTHER_KEY, world.kms_id)}):
        site.refuses("KMS")
    for key in ("requirements", "init_script"):
        with patch.dict(site.keys, {"compose-keys": json.dumps({key: None})}):
            site.refuses(key)
    _image_faults(site)
    (_phala_faults if site.provider == "phala" else _dstack_faults)(site)
    site.deploy("--plan")
    assert (site.paid(), site.fleet.orders) == (0, [])


def _image_faults(site: Site) -> None:
    for image, word in [
        (f"registry.test/synod@{registry.MISSING}", "does not have it"),
        (f"registry.test/synod@{registry.PRIVATE}", "login"),
        (f"registry.test/synod@{registry.ARM_INDEX}", "linux/amd64"),
        (f"team/synod@{registry.ARM_IMAGE}", "linux/amd64"),
        (f"localhost:5000/synod@{registry.AMD_IMAGE}", "cannot reach"),
        (f"mistyped.test/synod@{registry.AMD_IMAGE}", "mistyped.test"),
    ]:
        with patch.dict(site.keys, image=image):
            site.refuses(word)
    with patch.dict(site.keys, image=f"team/synod@{registry.AMD_IMAGE}"):
        site.deploy("--plan")


def _dstack_faults(site: Site) -> None:
    with patch.dict(site.environment, SSL_CERT_FILE=str(site.folder / "registry-ca.pem")):
        site.refuses("certificate")
    with patch.object(site.kms, "is_down", True):
        site.refuses("KMS")
    with patch.dict(site.nodes[3], credential="expired"):
        site.refuses(site.nodes[3]["host"])
    # Host 1's token is in the environment, and must not fill the gap.
    with patch.dict(site.nodes[3]):
        del site.nodes[3]["credential"]
        site.refuses("credential")
    with patch.dict(site.nodes[3], credential=site.nodes[1]["credential"]):
        site.refuses("credential")
    with patch.dict(site.nodes[3], user="owner"):
        site.deploy("--plan")
    with patch.dict(site.keys, memory="1GB"), patch.dict(site.options, {"kv-quota": "2GiB"}):
        site.refuses("memory")


def _phala_faults(site: Site) -> None:
    with patch.dict(site.environment, PATH="/nonexistent"):
        site.refuses("phala")
    with patch.object(site.stand_in, "version", "1.2.8"):
        site.refuses("1.3.0")
    with patch.dict(site.environment, PHALA_CLOUD_API_KEY=""):
        site.refuses("phala login")
    with patch.dict(site.nodes[3], device="5" * 64):
        site.refuses("device")
    with patch.dict(site.keys, {"instance-type": "tdx.huge"}):
        site.refuses("tdx.huge")
    with patch.dict(site.keys, disk="1000GB"):
        site.refuses("disk")
    with patch.dict(site.keys, {"instance-type": "tdx.small"}), patch.dict(site.options, {"kv-quota": "2GiB"}):
        site.refuses("memory")


def refused_changes(site: Site) -> None:
    site.deploy()
    world, last = site.kms.world, site.fleet.hosts[3]
    with patch.dict(site.keys, image=NEW_IMAGE, disk="19GB"):
        site.refuses("disk")
    with patch.dict(site.keys, image=NEW_IMAGE), patch.object(last, "images", ["dstack-0.6.5"]):
        site.refuses(site.keys["os-image"])
    with patch.dict(site.nodes, {3: site.node_on(4)}), patch.object(site.fleet.hosts[4], "is_down", True):
        site.refuses(site.nodes[3]["host"])
    with patch.dict(site.keys, {"kms-contract": site.kms.deploy_contract(world.kms_key, world.kms_id)}):
        site.refuses("kms-contract")
    if site.provider == "phala":
        with patch.dict(site.nodes, {3: site.node_on(4)}), patch.dict(site.keys, image=NEW_IMAGE):
            site.refuses("separate runs")
        with patch.dict(site.keys, {"compose-keys": '{"public_logs": false}'}):
            site.refuses("compose-keys")
    else:
        with patch.dict(site.keys, image=NEW_IMAGE), patch.object(site.kms, "is_down", True):
            site.refuses("kms-url")
        # The old host's credential must not reach the new one.
        with patch.dict(site.nodes, {3: site.node_on(4) | {"credential": "file:host3.token"}}):
            site.refuses("credential")
    with patch.dict(site.options, {"kv-quota": "4GiB"}):
        site.refuses("memory")
    site.refuses("--absent", "--absent=synod-2")
    site.check_cluster()
    shutil.rmtree(site.folder / "deploy")
    site.refuses("synod-1")


def damaged_directory(site: Site) -> None:
    """An older copy of the directory, and a lost API token."""
    files, copy = site.folder / "deploy", site.folder / "copy"
    site.deploy()
    shutil.copytree(files, copy)
    site.keys["image"] = NEW_IMAGE
    site.deploy()
    running = sha256(site.fleet.cvms[0].config.compose)
    shutil.rmtree(files)
    copy.rename(files)
    site.deploy()
    site.keys["image"] = NEW_IMAGE.replace("bbbb", "cccc")
    assert f"stop allowing compose hash 0x{running}" in site.deploy("--plan")
    site.keys["image"] = NEW_IMAGE
    (files / "api-token").unlink()
    assert "api-token" in site.deploy("--plan")
    assert not (files / "api-token").exists()


def wrong_gateway(site: Site) -> None:
    """The way back also needs a restart of all nodes."""
    site.deploy()
    with patch.dict(site.nodes[1], gateway="gateway2.test"):
        site.refuses("--restart-all")
        site.run("--yes", "--restart-all", kill_if=lambda: "`gateway` in [node.1]" in site.output())
    site.refuses("--restart-all")
    site.deploy("--restart-all")
    site.check_cluster()


def given_up_nodes(site: Site) -> None:
    """A node that returns keeps its disk. One that runs on a silent former host can be given up."""
    site.deploy()
    hidden = site.fleet.cvms.pop(1)
    hidden.power_off()
    # Its host gets a second order on purpose.
    site.fleet.orders[:] = [(host, f"earlier {app}") for host, app in site.fleet.orders]
    site.deploy("--absent=all")
    site.fleet.cvms.append(hidden)
    assert f"{hidden.name} was declared lost" in site.deploy()
    assert hidden in site.fleet.cvms
    site.fleet.hosts[3].is_down = True
    site.nodes[3] = site.node_on(4)
    assert "absent     synod-3" not in site.deploy("--absent=all", "--plan")
    assert "warning: synod-3 may still run" in site.deploy("--absent=synod-3")


def uncertain_orders(site: Site) -> None:
    """One order times out and never arrives. The next one arrives after the command was killed."""
    order_sent, may_arrive = threading.Event(), threading.Event()

    def time_out(request: str) -> None:
        if request == "CreateVm":
            raise ConnectionLost

    def arrive_late(request: str) -> None:
        if request == "CreateVm":
            order_sent.set()
            may_arrive.wait()

    site.stand_in.fault = time_out
    site.deploy(code=1)
    site.stand_in.fault = arrive_late
    site.refuses("--absent synod-1")
    assert site.run("--yes", "--absent=synod-1", kill_if=order_sent.is_set) < 0
    site.refuses("--absent synod-1-r1")
    may_arrive.set()
    until("the late order", lambda: site.fleet.cvms)
    site.deploy()
    assert [it.name for it in site.fleet.cvms] == ["synod-1-r1", "synod-2", "synod-3"]
    site.check_cluster()
