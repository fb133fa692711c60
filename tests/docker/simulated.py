"""`synod deploy` runs in the guest on the simulator, whose hosts give the application's file to the guest's Docker."""

import json

import copies
from harness.tools import SYNOD, run, toml
from images import Images
from machine import TIMEOUT_S, Machine, eventually, report
from probes import increment
from rehearsal import Site
from whole import REDIS, built

FOLDER = "/srv/simulated"


def application(site: Site, machine: Machine, images: Images) -> None:
    run("strip", SYNOD, "-o", site.folder / "stripped")
    machine.upload(site.folder / "stripped", "/srv/synod")
    services, engine = built(images)
    deploy(machine, services["redis"], engine)


def deploy(machine: Machine, image: str, engine: str) -> None:
    table = {"compose": "compose.yaml", "hosts": [1], "bucket": "bucket", "guard": f"--lease={copies.LEASE_S}s"}
    file = {"name": "synod", "provider": "simulator", "delay": "5s", "node.1": {"host": "1"}, "app.counter": table}
    machine.write(f"{FOLDER}/deploy.toml", toml(file))
    machine.write(f"{FOLDER}/compose.yaml", REDIS.format(image=image, engine=engine).replace("own-tls", "tls"))

    def synod(words: str) -> str:
        return machine.shell(f"cd {FOLDER}; /srv/synod {words}")

    synod(f"deploy --yes --timeout={TIMEOUT_S}s")
    report("synod deploy has started the application")
    proxy = synod("connect counter >connect.log 2>&1 </dev/null & echo $!")
    assert eventually("Redis answers through the proxy", lambda: increment(6379)) == 1
    number = int(synod("app snapshot counter").split()[-1])
    assert increment(6379) == 2
    synod(f"app restore counter {number} --yes")
    assert eventually("the snapshot is back", lambda: increment(6379)) == 2
    assert [it["state"] for it in json.loads(synod("app status counter --json")).values()] == ["serving"]
    machine.shell(f"kill {proxy}")
    synod("deploy --stop")
    assert not machine.shell("docker ps --all --quiet --filter=name=synod-counter")
