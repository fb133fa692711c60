"""`synod deploy` creates a cluster with provider dstack. Node 3 runs in the guest, and the others as processes."""

import json
from unittest.mock import patch

import guest
from agent import Agent
from harness import tools
from harness.tools import SYNOD, run
from images import Images
from machine import AGENT, Machine, Project, eventually, report
from probes import serves, status, stays_out
from rehearsal import Site

APP = "07" * 20
CONTAINER = "dstack-synod-1"
NODE, PORT = 3, 8081


class Guest:
    """Does with an app-compose.json what dstack's guest does."""

    def __init__(self, site: Site, machine: Machine) -> None:
        self._site, self._machine = site, machine

    def install(self, config: guest.Config, host: guest.Host) -> str:
        """Returns the instance id."""
        manifest, file = json.loads(config.compose), self._site.folder / "ordered.json"
        file.write_text(config.compose)
        self._agent = Agent([host.number], "--socket", AGENT, "--compose", file, "--app-id", config.app)
        (instance,) = self._agent.printed["instance"]
        self._site.fleet.gateway.register(instance, config.app, host.gateway, "127.0.0.1")
        variables = {name: it for name, it in config.variables.items() if name in manifest["allowed_envs"]}
        self._project = Project(self._machine, "dstack", manifest["docker_compose_file"], variables)
        self._machine.write("/etc/init-script", manifest["init_script"])
        others = [it for it in self._site.fleet.cvms if it.host is not host]
        eventually("the other nodes have their names", lambda: all(it.instance_id for it in others))
        self._start()
        return instance

    def power_cycle(self) -> None:
        self._machine.cut_power()
        self._machine.boot()
        assert not self._machine.shell("docker ps --all --quiet"), "the init script has left a container"
        self._start()

    def remove(self) -> None:
        self._project.remove()
        self._agent.stop()

    def _start(self) -> None:
        self._machine.copy_host_names()
        self._project.up()


def deploy(site: Site, images: Images, *flags: str) -> None:
    site.keys |= {"image": images.node(), "apps": [f"0x{APP}"]}
    site.options |= {"heartbeat-interval": 1, "heartbeat-timeout": 15, "election-timeout": 5}
    assert site.run("--yes", *flags) == 0, site.output()
    report(" ".join(["synod deploy", *flags, "has verified the cluster"]))


def node(site: Site, machine: Machine, images: Images) -> None:
    inside = Guest(site, machine)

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
        deploy(site, images)
    site.check_cluster()
    machine.shell(f"docker exec {CONTAINER} /synod health")
    first = status(PORT)

    machine.restart_engine()
    second = eventually("the node is back after the restart", lambda: serves(PORT, first["incarnation"]))
    inside.power_cycle()
    third = eventually("the node is back after the power cut", lambda: serves(PORT, second))
    site.check_cluster()

    # Without a refund, so that the node could afford to register again.
    flags = [f"--node=127.0.0.1:{PORT}", f"--token={NODE}", f"--contract={first['chain']['contract']}", "--yes"]
    run("env", f"SYNOD_KEY={site.environment['SYNOD_KEY']}", SYNOD, "leave", *flags)
    sent = site.chain.rpc("eth_getTransactionCount", first["wallet_address"], "pending")
    eventually("the node has left, and stays out", lambda: stays_out(PORT))
    assert machine.inspect(CONTAINER)["RestartCount"] == 1
    machine.restart_engine()
    eventually("it stays out after the restart", lambda: stays_out(PORT))
    inside.power_cycle()
    eventually("it stays out after the power cut", lambda: stays_out(PORT))
    assert site.run("--yes") == 1 and "--readopt" in site.output(), site.output()
    assert machine.inspect(CONTAINER)["RestartCount"] == 0
    assert site.chain.rpc("eth_getTransactionCount", first["wallet_address"], "pending") == sent

    deploy(site, images, f"--readopt={NODE}")
    assert status(PORT)["incarnation"] == third + 1
    site.check_cluster()
    inside.remove()
