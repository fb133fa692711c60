"""Applications of the deployment file: their journey, their commands, and a team on somebody else's cluster."""

import itertools
import json
import os
import re
import shlex
import shutil
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import gateway
import journeys
import registry
from agent import phala_world
from faults import Fault
from guest import Cvm
from harness import seaweedfs
from harness.application import NOTES, ask_notes
from harness.tools import OWNER_KEY, ROOT, SYNOD, Json, Refused, request, run, running, toml, until
from programs import FOUNDRY, sha256
from rehearsal import Site

# No provider's CLI and no Docker Compose may read anything into it.
GREETING = ' a$b #c "d" `e` \\\\f\n'
# anvil's third account.
TEAM_KEY = "5de4111afa1a4b94908f83103eb1f1706367c2e68ca870fc3fb9a804cdab365a"


def write_notes(site: Site, version: int = 1) -> Json:
    (site.folder / "notes.yaml").write_text(NOTES.replace('VERSION: "1"', f'VERSION: "{version}"'))
    (site.folder / ".env").write_text(f"GREETING='{GREETING}'\n")
    return {"compose": "notes.yaml", "quota": "64MiB", "bucket": "none", "guard": "--keep-snapshots=5"}


def synod(site: Site, *words: str, code: int = 0, key: str = OWNER_KEY) -> str:
    variables = [f"PATH={site.environment['PATH']}", f"SYNOD_KEY={key}"]
    return run("env", *variables, SYNOD, *words, code=code, with_errors=True)


def address(name: str, folder: str = "deploy") -> Json:
    return dict(json.loads(Path(f"{folder}/apps/{name}/address.json").read_text()))


def copies(site: Site, name: str) -> list[Cvm]:
    return [it for it in site.fleet.cvms if f"-{name}-" in it.name]


def holder(site: Site, name: str) -> Cvm:
    """Waits until there is a standby too."""

    def serving() -> list[Cvm]:
        states = {it: own["state"] for it, own in json.loads(synod(site, "app", "status", name, "--json")).items()}
        return [it for it in copies(site, name) if states[it.name] == "serving" and "standby" in states.values()]

    return until("a serving copy and its standby", serving, every_s=0.5)[0]


@contextmanager
def connected(*words: str) -> Iterator[Path]:
    """Yields the proxy's log."""
    with (log := Path("connect.log")).open("w") as file, running([SYNOD, "connect", *words], stdout=file, stderr=file):
        until("the proxy", lambda: "leads to" in log.read_text())
        yield log


def changes(site: Site) -> Iterator[str]:
    """Edits the file three times. The caller deploys each edit, and this checks the result."""
    site.deploy()
    base, notes = site.paid(), []

    def check(transactions: int, orders: int, hosts: list[int]) -> None:
        found = site.paid() - base, len(site.fleet.orders) - 3
        assert found == (transactions, orders), f"expected {transactions} payments and {orders} orders, found {found}"
        compose = Path("deploy/apps/notes/app-compose.json").read_text()
        cvms = [(it.host.number, it.status, it.config.compose == compose) for it in copies(site, "notes")]
        assert cvms == [(it, "running", True) for it in hosts], cvms
        notes.append(f"note{len(notes)}")
        with connected("notes"):
            assert ask_notes(notes[-1]) == {"greeting": GREETING, "notes": notes}

    site.applications["notes"] = write_notes(site) | {"hosts": [1, 2]}
    yield "creation"
    # The contract, its registration, two hashes and two devices.
    check(6, 2, [1, 2])
    old = copies(site, "notes")[0].config
    write_notes(site, version=2)
    site.applications["notes"]["disk"] = "30GB"
    yield "upgrade"
    check(8, 2, [1, 2])
    site.chain.finalize()
    assert "Compose hash" in (site.fleet.refusal(site.fleet.hosts[1], old) or ""), "the old file still gets keys"
    site.applications["notes"] |= {"hosts": [3 - holder(site, "notes").host.number], "host": {"4": site.node_on(4)}}
    yield "replacement"
    check(10, 3, [*site.applications["notes"]["hosts"], 4])


def application(site: Site) -> None:
    for change in changes(site):
        if change != "upgrade":
            site.deploy()
            continue
        first, boots = holder(site, "notes"), []
        site.run("--yes", kill_if=lambda: bool(boots.append([it.boots for it in copies(site, "notes")])))  # noqa: B023
        early = [2 if it is first else 1 for it in copies(site, "notes")]
        assert early not in boots and boots[-1] == [2, 2], "the serving copy was not updated last"
    assert "   1. " not in site.deploy("--plan").partition("app        notes")[2]
    table, paid = site.applications.pop("notes"), site.paid()
    site.deploy()
    until("both copies to stop", lambda: [it.status for it in copies(site, "notes")] == ["stopped"] * 2)
    site.applications["notes"] = table
    site.deploy()
    with connected("notes"):
        assert (len(ask_notes()["notes"]), site.paid()) == (3, paid)


def application_lost_requests(site: Site) -> None:
    journeys.with_faults(site, Fault.REQUEST_LOST, changes(site))


def application_lost_answers(site: Site) -> None:
    journeys.with_faults(site, Fault.ANSWER_LOST, changes(site))


def application_mistakes(site: Site) -> None:
    """Each shows before the cluster is paid for."""
    table = write_notes(site) | {"hosts": [1, 2]}
    Path("empty.env").touch()
    Path("bucket.key").write_text("id:secret")
    Path("privileged.yaml").write_text(NOTES.replace("    ports:", "    privileged: true\n    ports:"))
    Path("private.yaml").write_text(NOTES.replace(f"notes:1@sha256:{'e' * 64}", f"registry.test/n@{registry.PRIVATE}"))
    user, password = registry.LOGIN.split(":")
    login = f"GREETING=a\nDSTACK_DOCKER_USERNAME={user}\nDSTACK_DOCKER_PASSWORD={password}\n"
    Path("hub.env").write_text(login)
    Path("login.env").write_text(f"{login}DSTACK_DOCKER_REGISTRY=https://registry.test/\n")
    site.applications["notes"] = table | {"compose": "private.yaml", "variables": "login.env"}
    site.deploy("--plan")
    bucket = {"bucket": f"https://rpc1.test:{gateway.BUCKET_PORT}/b", "bucket-credentials": "file:bucket.key"}
    for word, edit in [
        ("another login", {"compose": "private.yaml", "variables": "hub.env"}),
        ("missing.yaml", {"compose": "missing.yaml"}),
        ("privileged", {"compose": "privileged.yaml"}),
        ("GREETING", {"variables": "empty.env"}),
        ("lease", {"guard": "--lease=1ms"}),
        ("bucket", bucket),
    ]:
        site.applications["notes"] = table | edit
        site.refuses(word)
    site.applications["notes"] = {key: it for key, it in table.items() if key != "bucket"}
    site.refuses('bucket = "none"')
    site.applications["notes"] = table
    site.keys["compose-keys"] = '{"public_logs": true}'
    site.refuses("public_logs")


def placement(site: Site) -> None:
    """A port without guard's TLS has one URL, and hosts 3 and 4 share a gateway."""
    table = write_notes(site) | {"hosts": [1, 2]}
    Path("notes.yaml").write_text(NOTES.partition("  tls:")[0])
    site.applications["notes"] = table
    site.refuses("several-urls")
    shared = site.applications["notes"] = table | {"hosts": [3], "host": {"4": site.node_on(4)}}
    output = site.deploy()
    url = f"https://{address('notes')['app_id'].removeprefix('0x')}-7000.gateway"
    assert re.findall(r"(?m)^port 7000 +(.*)", output) == [f"{url}3.test"]
    site.applications["notes"] = shared | {"hosts": [1, 3]}
    site.refuses("different gateways")
    site.applications["notes"] |= {"several-urls": True}
    assert re.findall(r"(?m)^port 7000 +(.*)", site.deploy()) == [f"{url}1.test", f"{url}3.test"]
    # An earlier release has placed copies like this without the setting.
    site.applications["notes"] = shared | {"hosts": [2, 3]}
    assert "warning: [app.notes]: the URL" in site.deploy()
    assert sorted(it.host.number for it in copies(site, "notes")) == [2, 3, 4]


def merged_files(site: Site) -> None:
    """Docker Compose reads `extends` and `include`, and writes no private value into the measured file."""
    compose, docker = ROOT / "target/compose/bin/docker-compose", site.programs / "docker"
    assert compose.exists(), f"{compose} is missing. `.ci/release providers-dstack` installs it."
    Path("parts").mkdir()
    base = NOTES.partition("x-synod")[0].replace('"data:/data"', '"${DATA:-./data}:/data"').partition("\nvolumes:")[0]
    for name, text in {
        "notes.yaml": "include: [parts/notes.yaml]\nx-synod" + NOTES.partition("x-synod")[2],
        "parts/base.yaml": base.replace('VERSION: "1"', "IN_SHELL: null, IN_DOTENV: null"),
        "parts/notes.yaml": "services: {notes: {extends: {file: base.yaml, service: notes}, env_file: notes.env}}",
        "parts/notes.env": "IN_FILE=tulip",
        "parts/.env": "IN_DOTENV=tulip",
        ".env": "GREETING=tulip\nIN_SHELL=tulip\nIN_DOTENV=tulip",
    }.items():
        Path(name).write_text(text)
    site.environment["IN_SHELL"] = "tulip"
    site.applications["notes"] = {"compose": "notes.yaml", "quota": "64MiB", "bucket": "none", "hosts": [1]}
    docker.write_text("#!/bin/sh\necho unknown flag >&2; exit 125")
    docker.chmod(0o755)
    site.refuses("Install Docker")
    docker.write_text(f'#!/bin/sh\n[ "$1" = compose ] && shift && exec {compose} "$@"')
    output = site.deploy()
    with connected("notes"):
        assert ask_notes("kept") == {"greeting": "tulip", "notes": ["kept"]}
    (cvm,) = copies(site, "notes")
    assert "env-notes" in cvm.config.compose and "tulip" not in cvm.config.compose + cvm.log.read_text() + output


def wrong_bucket(site: Site) -> None:
    """A bucket with a mistyped prefix works, but lacks the data. Guard takes an upgrade's snapshot."""
    os.environ["PATH"] += f":{ROOT}/target/seaweedfs/bin"
    Path("bucket.key").write_text(f"{seaweedfs.KEY_ID}:{seaweedfs.SECRET}")
    url = f"https://rpc1.test:{gateway.BUCKET_PORT}/{seaweedfs.NAME}/notes"
    bucket = {"bucket": url, "bucket-credentials": "file:bucket.key", "bucket-ca": "rpc-ca.pem"}
    site.applications["notes"] = write_notes(site) | bucket | {"hosts": [1, 2]}
    with seaweedfs.bucket(has_tls=False) as server:
        site.fleet.gateway.bucket_port = server.port
        site.deploy()
        with connected("notes"):
            ask_notes("kept")
            synod(site, "app", "snapshot", "notes")
            paid = site.paid()
            site.applications["notes"]["bucket"] += "x"
            assert "has none of the application's data" in site.deploy(code=1)
            assert (site.paid(), [it.boots for it in copies(site, "notes")]) == (paid, [1, 1])
            site.applications["notes"]["bucket"] = url
            site.deploy()
            assert ask_notes()["notes"] == ["kept"]
            write_notes(site, version=2)
            site.deploy()
            assert any(it["written_by"] for it in json.loads(synod(site, "app", "snapshots", "notes", "--json")))
            assert [it.boots for it in copies(site, "notes")] == [2, 2]


def conflicting_files(site: Site) -> None:
    """A changed file of a writable mount is refused, and a deleted one stays in the application."""

    def send(text: str) -> None:
        Path("data/notes").write_text(text)

    site.applications["notes"] = write_notes(site) | {"hosts": [1, 2]}
    file = NOTES.replace('"data:/data"', '"./data:/data"').replace("volumes:\n  data:\n", "")
    Path("notes.yaml").write_text(file)
    Path("data").mkdir()
    send("first\n")
    site.deploy()
    with connected("notes"):
        assert ask_notes("written")["notes"] == ["first", "written"]
        send("second\n")
        site.refuses("synod app cp")
        Path("data/notes").unlink()
        site.deploy()
        assert ask_notes()["notes"] == ["first", "written"]


def absent_cvms(site: Site) -> None:
    """`--absent` gives up only a CVM that is gone."""
    site.applications["notes"] = write_notes(site) | {"hosts": [1, 2]}
    assert "--publish" not in site.deploy()
    serving = holder(site, "notes")
    assert "synod-notes-2" in site.refuses("notes-1", "--absent=synod-1,notes-1")
    for cvm in (site.fleet.cvms[0], serving):
        # The host hides a CVM that still answers.
        with patch.object(site.fleet, "cvms", [it for it in site.fleet.cvms if it is not cvm]):
            site.refuses("is not lost", f"--absent={cvm.name}")
            site.refuses(cvm.name, "--absent=all")
    for cvm in copies(site, "notes"):
        # The same, on a host that the application has left.
        moved = site.applications["notes"] | {"hosts": [3 - cvm.host.number, 3]}
        others = [it for it in site.fleet.cvms if it is not cvm]
        with patch.object(site.fleet, "cvms", others), patch.dict(site.applications, notes=moved):
            if cvm is serving:
                site.refuses("is not lost", f"--absent={cvm.name}")
            else:
                assert f"warning: {cvm.name} may still run" in site.deploy(f"--absent={cvm.name}", "--plan")
    file, changed = Path("deploy/apps/notes/address.json"), address("notes")
    original, changed["given_up"] = file.read_text(), {serving.name: changed["copies"].pop(serving.name)}
    file.write_text(json.dumps(changed))
    assert f"{serving.name} was declared lost" in synod(site, "app", "status", "notes")
    assert f"{serving.name} was declared lost" in synod(site, "app", "approve", "notes", "--yes", code=1)
    for cvm in copies(site, "notes"):
        cvm.power_off()
    status = synod(site, "app", "status", "notes", code=1)
    assert "`synod deploy` starts" in status and serving.name not in status
    file.write_text(original)
    site.refuses("is not lost", f"--absent={serving.name}")
    site.fleet.cvms.remove(serving)
    site.refuses(f"--absent {serving.name}")
    # Its host gets a second order on purpose.
    site.fleet.orders[:] = [(host, f"earlier {app}") for host, app in site.fleet.orders]
    site.deploy("--absent=all")
    assert sorted(it.boots for it in copies(site, "notes")) == [1, 2], "the stopped copy has lost its disk"
    assert "given_up" not in address("notes")
    site.fleet.cvms.append(serving)
    assert f"{serving.name} was declared lost" in site.deploy("--plan")
    del site.applications["notes"]
    site.deploy()
    assert "was removed" in synod(site, "app", "status", "notes", code=1)


def commands(site: Site) -> None:
    """Snapshots, restores and `synod check`, none of which changes the compose hash or restarts a CVM."""
    site.applications["notes"] = write_notes(site) | {"hosts": [1, 2]}
    site.deploy()
    with connected("notes"):
        ask_notes("kept")
        assert "owner" in synod(site, "app", "snapshot", "notes", key=TEAM_KEY, code=1)
        number = synod(site, "app", "snapshot", "notes").split()[-1]
        assert re.search(rf"(?m)^{number} ", synod(site, "app", "snapshots", "notes"))
        _check_ports_cannot_be_swapped(site)
        _check_requests_need_a_fresh_signature(site)
        ask_notes("mistake")
        assert "no volume snapshot" in synod(site, "app", "restore", "notes", "999", "--yes", code=1)
        _cold_request(site, ["restore", "notes", number], code=3)
        assert "FAIL  app notes" in synod(site, "check", "--deployment=deploy", code=1)
        synod(site, "app", "restore", "notes", "--cancel")
        assert ask_notes()["notes"] == ["kept", "mistake"]
        holder(site, "notes")
        synod(site, "app", "restore", "notes", number, "--yes")
        assert ask_notes("later")["notes"] == ["kept", "later"]
        # The standby has left the restore by itself, and does not repeat it.
        holder(site, "notes").power_off()
        assert ask_notes()["notes"] == ["kept", "later"]
    # A copy reports its new state shortly after its ports have opened.
    until("the new holder's report", lambda: "WARN  app notes" in synod(site, "check", "--deployment=deploy"), 10)
    assert [it.boots for it in copies(site, "notes")] == [1, 1]


def _check_ports_cannot_be_swapped(site: Site) -> None:
    """A gateway can lead a connection to any port of the guest."""
    tls, guest = ssl.create_default_context(cafile="deploy/apps/notes/ca.pem"), holder(site, "notes").address
    tls.check_hostname = False
    for port, named in itertools.product((7000, 9180), repeat=2):
        with socket.create_connection((guest, port)) as plain:
            try:
                tls.wrap_socket(plain, server_hostname=f"id-{named}s.gateway1.test").close()
            except OSError:
                assert port != named
            else:
                assert port == named


def _cold_request(site: Site, words: list[str], code: int = 0) -> tuple[str, str]:
    line = synod(site, "app", *words, "--print")
    signature = run(FOUNDRY / "cast", "wallet", "sign", f"--private-key={OWNER_KEY}", line)
    synod(site, "app", *words, f"--signature={signature}", code=code)
    return line, signature


def _check_requests_need_a_fresh_signature(site: Site) -> None:
    """Anybody reaches the health port, and may have seen an earlier request."""
    url, (line, signature) = f"http://{holder(site, 'notes').address}:9180", _cold_request(site, ["snapshot", "notes"])
    used, current = line.rpartition("=")[2], request(f"{url}/status")["challenge"]
    for action, challenge in [("snapshot", used), ("snapshot", current), ({"restore": None}, current)]:
        try:
            request(f"{url}/request", {"action": action, "challenges": [challenge], "signature": signature})
        except Refused as why:
            assert why.status == 403, why
        else:
            raise AssertionError(f"guard has accepted {action}")


def team(site: Site) -> None:
    """On Phala, it uses the default KMS. It has only the clients' files of the cluster, and a key of its own."""
    site.deploy()
    Path("theirs").mkdir()
    for name in ("guard.flags", "policy.toml", "follow.toml", "ca.pem", "rpc-ca.pem"):
        shutil.copy(f"deploy/{name}", "theirs")
    table = write_notes(site) | {"host": {"1": site.node_on(1), "2": site.node_on(2)}}
    table |= {"phala-kms": phala_world().kms_id} if site.provider == "phala" else {}

    def deploy(code: int = 0) -> str:
        Path("team.toml").write_text(toml(site.keys | {"name": "team", "cluster": "theirs", "app.notes": table}))
        site.environment["SYNOD_KEY"] = TEAM_KEY
        output = site.deploy("team.toml", code=code)
        site.environment["SYNOD_KEY"] = OWNER_KEY
        return output

    output = deploy(code=3)
    assert not copies(site, "notes") and "roll its data back" in output
    assert ("COULD READ ALL DATA" in output) == (site.provider == "phala")
    if roots := re.search(r"app-kms-roots = (.*)", output):
        site.options["app-kms-roots"] = json.loads(roots[1])
        site.deploy()
    synod(site, *shlex.split(output.rpartition(": synod ")[2]), "--deployment=deploy")
    deploy()
    with connected("notes", "--deployment=team"):
        ask_notes("first")
        write_notes(site, version=2)
        deploy()
        assert ask_notes()["notes"] == ["first"]
    compose = Path("team/apps/notes/app-compose.json").read_text()
    assert "--publish" not in compose and sha256(compose) in synod(site, "app", "status", "notes", "--deployment=team")
