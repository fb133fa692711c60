"""The guestbook and the signer run in the guest, as an application of the deployed cluster."""

import functools
from urllib.parse import urlsplit

import deployed
import network
from images import Images
from machine import AGENT, Machine, Project, eventually
from probes import request
from rehearsal import Site
from tools import ROOT

import chain
from agent import Agent


def _filled_in(example: str, values: dict[str, str]) -> str:
    text = (ROOT / "examples" / example / "compose.yaml").read_text()
    for placeholder, value in values.items():
        assert placeholder in text, f"the file of the {example} has no {placeholder}"
        text = text.replace(placeholder, value)
    return text


def _guestbook(site: Site, machine: Machine, images: Images, policy: str, nodes: str) -> Project:
    values = {
        "REGISTRY/guestbook@sha256:DIGEST": images.example("guestbook", policy),
        "CHAIN_ID": str(site.chain.id),
        "CONTRACT": f"0x{site.fleet.cvms[0].config.app}",
        # A bridged container cannot reach the chain, so it gets the pinned policy.
        " --rpc-hosts RPC_HOSTS": "",
        "OWNER": chain.OWNER,
        # The default lease can run out while the emulated processor is busy.
        "COLD_STARTS": "0 --lease 30s",
    }
    project = Project(machine, "guestbook", _filled_in("guestbook", values), {"SYNOD_GUARD_NODES": nodes})
    # The site has no DNS, and a bridged container does not see the guest's hosts file.
    hosts = {urlsplit(it).hostname: network.ADDRESS for it in nodes.split(",")}
    project.override({"guestbook": {"extra_hosts": hosts}})
    return project


def _signer(site: Site, machine: Machine, images: Images, policy: str, nodes: str) -> Project:
    policy = (site.folder / "deploy/follow.toml").read_text().strip()
    values = {
        "REGISTRY/signer@sha256:REPLACE-WITH-THE-DIGEST": images.example("signer", policy),
        "REGISTRY/synod@sha256:REPLACE-WITH-THE-DIGEST": images.node(),
        "CHAIN-ID": str(site.chain.id),
        "CONTRACT-ADDRESS": f"0x{site.fleet.cvms[0].config.app}",
        "HOSTS-OF-YOUR-ENDPOINTS": "127.0.0.1",
        "COLD-STARTS-IN-STATUS": "0",
        "FOLLOW-TOML-OF-THE-CLUSTER": policy.replace("\n", "\n      "),
    }
    text = _filled_in("signer", {f"REPLACE-WITH-THE-{name}": it for name, it in values.items()})
    rpc = f"127.0.0.1:{chain.PORT}"
    machine.expose(rpc, rpc)
    return Project(machine, "signer", text, {"SYNOD_SIDECAR_NODES": nodes, "SYNOD_SIDECAR_RPC": f"http://{rpc}"})


def _sign(height: int, message: str) -> int | None:
    """The status, unless the signer or its sidecar is still starting."""
    code = request(9000, "/sign", {"height": height, "message": message})[0]
    return None if code in (0, 503) else code


def both(site: Site, machine: Machine, images: Images) -> None:
    if not site.fleet.cvms:
        deployed.deploy(site, images)
    policy = (site.folder / "deploy/policy.toml").read_text()
    nodes = (site.folder / "deploy/endpoints").read_text().strip()
    agent = Agent([4], "--socket", AGENT, "--app-id", deployed.APP)
    machine.copy_host_names()
    projects = [it(site, machine, images, policy, nodes) for it in (_guestbook, _signer)]
    for project in projects:
        project.up()
    entries = eventually("the guestbook takes an entry", lambda: request(8000, "/", "Hello")[1])
    assert eventually("the signer answers", functools.partial(_sign, 1, "block A")) == 200

    machine.restart_engine()
    assert eventually("the guestbook is back", lambda: request(8000, "/")[1]) == entries
    assert eventually("the signer is back", functools.partial(_sign, 1, "block B")) == 409
    assert eventually("the signer takes the next height", functools.partial(_sign, 2, "block B")) == 200
    for project in projects:
        project.remove()
    agent.stop()
