"""`synod deploy` creates a cluster with provider dstack. Node 3 runs under Docker, and the others as processes."""

import json
import os
from pathlib import Path
from unittest.mock import patch

import guest
import images
import machine
import network
from agent import Agent
from harness import tools
from harness.tools import SYNOD, run
from machine import Project, eventually, report
from probes import serves, status, stays_out
from rehearsal import Site

APP = "07" * 20
CONTAINER = "dstack-synod-1"
NODE, PORT = 3, 8081


class Guest:
    """Does with an app-compose.json what dstack's guest does."""

    def __init__(self, site: Site) -> None:
        self._site = site

    def install(self, config: guest.Config, host: guest.Host) -> str:
        """Returns the instance id."""
        manifest, file = json.loads(config.compose), self._site.folder / "ordered.json"
        file.write_text(config.compose)
        socket = self._site.folder / "agent.sock"
        self._agent = Agent([host.number], "--socket", socket, "--compose", file, "--app-id", config.app)
        machine.use_agent(socket)
        (instance,) = self._agent.printed["instance"]
        self._site.fleet.gateway.register(instance, config.app, host.gateway, "127.0.0.1")
        variables = {name: it for name, it in config.variables.items() if name in manifest["allowed_envs"]}
        self._project = Project("dstack", manifest["docker_compose_file"], variables)
        machine.write(machine.INIT_SCRIPT, manifest["init_script"])
        others = [it for it in self._site.fleet.cvms if it.host is not host]
        eventually("the other nodes have their names", lambda: all(it.instance_id for it in others))
        self._start()
        return instance

    def reboot(self) -> None:
        machine.reboot()
        self._start()

    def remove(self) -> None:
        self._project.remove()
        self._agent.stop()

    def _start(self) -> None:
        machine.write("/etc/hosts", network.HOSTS.read_text())
        self._project.up()


def deploy(site: Site, *flags: str) -> None:
    site.keys |= {"image": images.synod(), "apps": [f"0x{APP}"]}
    assert site.run("--yes", *flags) == 0, site.output()
    report(" ".join(["synod deploy", *flags, "has verified the cluster"]))


def _site(folder: Path) -> Site:
    """It needs mounts of its own. It may share the network and the processes of a disposable host."""
    os.unshare(os.CLONE_NEWNS)
    run("mount", "--make-rprivate", "/")
    with patch.object(os, "getpid", lambda: 1):
        return Site("dstack", folder)


def node(folder: Path) -> None:
    images.synod()
    site = _site(folder)
    inside = Guest(site)

    class Cvm(guest.Cvm):
        def _run(self, config: guest.Config) -> None:
            if self.host.number != NODE:
                return super()._run(config)
            try:
                self.instance_id = inside.install(config, self.host)
            except (AssertionError, RuntimeError, tools.CommandFailed) as why:
                site.fleet.refused_boots.append(repr(why))
            self._shutdown.wait()

    with patch.object(guest, "Cvm", Cvm):
        deploy(site)
    site.check_cluster()
    machine.shell(f"docker exec {CONTAINER} /synod health")
    first = status(PORT)

    machine.restart_engine()
    second = eventually("the node is back after the restart", lambda: serves(PORT, first["incarnation"]))
    inside.reboot()
    third = eventually("the node is back after the reboot", lambda: serves(PORT, second))
    site.check_cluster()

    # Without a refund, so that the node could afford to register again.
    flags = [f"--node=127.0.0.1:{PORT}", f"--token={NODE}", f"--contract={first['chain']['contract']}", "--yes"]
    run("env", f"SYNOD_KEY={site.environment['SYNOD_KEY']}", SYNOD, "leave", *flags)
    sent = site.chain.rpc("eth_getTransactionCount", first["wallet_address"], "pending")
    eventually("the node has left, and stays out", lambda: stays_out(PORT))
    assert machine.inspect(CONTAINER)["RestartCount"] == 1
    machine.restart_engine()
    eventually("it stays out after the restart", lambda: stays_out(PORT))
    inside.reboot()
    eventually("it stays out after the reboot", lambda: stays_out(PORT))
    assert site.run("--yes") == 1 and "--readopt" in site.output(), site.output()
    assert machine.inspect(CONTAINER)["RestartCount"] == 0
    assert site.chain.rpc("eth_getTransactionCount", first["wallet_address"], "pending") == sent

    deploy(site, f"--readopt={NODE}")
    assert status(PORT)["incarnation"] == third + 1
    site.check_cluster()
    inside.remove()
