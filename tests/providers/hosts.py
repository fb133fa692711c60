"""What a host controls. None of it may give the host a credential or a key's value."""

import json
import shutil
import socket
import ssl
import threading
import time
from dataclasses import replace
from pathlib import Path

import gateway
import network
from guest import Cvm
from harness.kv_client import b64
from harness.tools import SYNOD, Json, Refused, request, run, until
from journeys import NEW_IMAGE
from rehearsal import Site

SECRET = "SYNOD_VARIABLES_SECRET"
TOKEN = "SYNOD_HTTP_TOKEN"
OWN_TOKEN = "a-token-that-the-host-has-chosen-0123456789"
REFUSAL = "the variables are not authentic"
KEY, VALUE = "/private", "a-value-that-no-host-may-read"
DAY_S = 86_400


def call(cvm: Cvm, path: str, body: Json | None = None, token: str = "") -> Json:
    """A host reaches its guest without the gateway, and has no reason to check the certificate."""
    tls = ssl.create_default_context()
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    answer: Json = request(f"https://{cvm.address}:8081{path}", body, tls, **headers)
    return answer


def read(cvm: Cvm, token: str) -> str:
    return str(call(cvm, "/v3/kv/range", {"key": b64(KEY), "serializable": True}, token)["kvs"][0]["value"])


def api_token(site: Site) -> str:
    return (site.folder / "deploy/api-token").read_text().strip()


def deploy_with_value(site: Site) -> Cvm:
    site.deploy()
    cvm = site.fleet.cvms[0]
    call(cvm, "/v3/kv/put", {"key": b64(KEY), "value": b64(VALUE)}, api_token(site))
    check_owner_reads(site, cvm)
    return cvm


def reboot(cvm: Cvm, variables: dict[str, str]) -> None:
    cvm.stop()
    cvm.config = replace(cvm.config, variables=variables)
    cvm.log.write_text("")
    cvm.start()


def check_owner_reads(site: Site, cvm: Cvm) -> None:
    until("the owner's read", lambda: read(cvm, api_token(site)) == b64(VALUE))


def check_reveals_nothing(site: Site, text: str) -> None:
    secret = (site.folder / "deploy/variables-secret").read_text()
    assert not [it for it in (secret, api_token(site), VALUE, b64(VALUE)) if it in text], text


def check_does_not_start(site: Site, cvm: Cvm) -> None:
    until("the node's refusal", lambda: REFUSAL in cvm.log.read_text())
    assert all(REFUSAL in it for it in cvm.log.read_text().splitlines()), "the node did something before its check"
    with socket.socket() as probe:
        assert probe.connect_ex((cvm.address, 8081)) != 0, "the node listens"
    check_reveals_nothing(site, cvm.log.read_text())


def check_gives_nothing(site: Site, cvm: Cvm, *old_tokens: str) -> None:
    """The node runs, but refuses the host, and its public log and status hold no secret."""
    status = until("the node's status", lambda: call(cvm, "/status"))
    for token in ("", OWN_TOKEN, *old_tokens):
        for path in ("/v3/kv/range", "/reads", "/backup"):
            try:
                answer = call(cvm, path, {"key": b64(KEY)}, token)
            except Refused as why:
                assert why.status == 401 or "user name is empty" in str(why), why
            else:
                raise AssertionError(f"{path} answers the host: {answer}")
    check_reveals_nothing(site, cvm.log.read_text() + json.dumps(status))


def variables_of(site: Site) -> str:
    """What `synod verify` says about node 1."""
    url = (site.folder / "deploy/endpoints").read_text().split(",")[0]
    return str(json.loads(run(SYNOD, "verify", url, "--json", "--policy=deploy/policy.toml", code=3))["variables"])


def replaced_variables(site: Site) -> None:
    """The three hosts replace, empty and remove the variables. One run explains that, and repairs it for free."""
    cvm = deploy_with_value(site)
    assert variables_of(site) == "authenticated" and call(cvm, "/status")["checks_variables"]
    paid, genuine = site.paid(), cvm.config.variables
    written = [genuine | {TOKEN: OWN_TOKEN, SECRET: OWN_TOKEN}, dict.fromkeys(genuine, ""), {}]
    for it, variables in zip(site.fleet.cvms, written, strict=True):
        reboot(it, variables)
        check_does_not_start(site, it)
    site.run("--yes", kill_if=lambda: "--restart-all" in site.output())
    assert [it.boots for it in site.fleet.cvms] == [2, 2, 2], "an unverified log has replaced the quorum check"
    output = site.deploy("--restart-all")
    for node, reason in enumerate(["does not match", "missing or empty", "missing or empty"], 1):
        assert any(f"node {node} " in it and REFUSAL in it and reason in it for it in output.splitlines()), output
    check_reveals_nothing(site, output)
    assert site.paid() == paid
    check_owner_reads(site, cvm)
    site.check_cluster()


def added_later(site: Site) -> None:
    """A cluster without the check gets it with its next upgrade, which locks out a host that was already in."""
    site.keys["authenticate-variables"] = False
    # As in an earlier release, the compose file gets no option that the deployment file lacks.
    site.options["anchor-pause"] = True
    cvm = deploy_with_value(site)
    del site.keys["authenticate-variables"]
    plan = site.deploy("--plan")
    assert "authenticate-variables = true" in plan and "restart node" not in plan
    assert variables_of(site) == "unauthenticated" and not call(cvm, "/status")["checks_variables"]
    old, old_token = cvm.config, api_token(site)
    reboot(cvm, old.variables | {TOKEN: OWN_TOKEN})
    until("the host's read", lambda: read(cvm, OWN_TOKEN) == b64(VALUE))
    user = {"name": "planted", "options": {"no_password": True}}
    until("a serving node", lambda: call(cvm, "/status")["phase"] == "serving")
    call(cvm, "/v3/auth/user/add", user, OWN_TOKEN)
    site.options["no-preempt"] = True
    assert 'etcd user "planted"' in site.deploy()
    assert variables_of(site) == "authenticated"
    check_gives_nothing(site, cvm, old_token)
    check_owner_reads(site, cvm)
    site.chain.finalize()
    assert "Compose hash" in (site.fleet.refusal(cvm.host, old) or ""), "the old file still gets keys"
    assert "planted" not in site.deploy()


def replayed_variables(site: Site) -> None:
    """A replay needs no key. It brings an old token back until the secret changes, and the owner is told."""
    cvm = deploy_with_value(site)
    old, old_token, paid = cvm.config.variables, api_token(site), site.paid()
    reboot(cvm, site.fleet.cvms[1].config.variables)
    until("the node to refuse its disk", lambda: "does not belong to this node" in cvm.log.read_text())
    assert "node 1 gets its variables again" in site.deploy()
    (site.folder / "deploy/api-token").unlink()
    assert "variables-secret" in site.deploy() and site.paid() == paid
    reboot(cvm, old)
    until("the old token to work", lambda: read(cvm, old_token))
    check_gives_nothing(site, cvm)
    assert "node 1 gets its variables again" in site.deploy("--plan")
    (site.folder / "deploy/variables-secret").unlink()
    site.deploy()
    check_owner_reads(site, cvm)
    reboot(cvm, old)
    check_does_not_start(site, cvm)


def another_app_id(site: Site) -> None:
    """Whoever answers for the KMS passes on the genuine key of an application that the host controls."""
    site.deploy()
    other = "77" * 20
    site.chain.send(site.kms.contract, "registerApp(address)", f"0x{other}")
    site.chain.finalize()
    site.kms.answers_for = other
    site.keys["image"] = NEW_IMAGE
    assert "has not signed its key" in site.deploy(code=1)
    assert [it.boots for it in site.fleet.cvms] == [1, 1, 1]


def other_inputs(site: Site) -> None:
    """The host keeps the owner's variables, and changes each other input of its guest."""
    cvm = deploy_with_value(site)
    for change in (_other_configuration, _dns, _old_disk, _clock, _second_cvm):
        change(site, cvm)


def _other_configuration(site: Site, cvm: Cvm) -> None:
    """The container mounts none of the host's files, and no further variable reaches it."""
    genuine = cvm.config.variables
    assert "host-shared" not in cvm.config.compose and "user_config" not in cvm.config.compose
    further = {"SYNOD_CONFIG": "http-port = 8081\n", "SYNOD_VARIABLES_HASHES": "", "SYNOD_HTTP_KEYS": "0x" + "77" * 20}
    reboot(cvm, genuine | further | {TOKEN: OWN_TOKEN, SECRET: ""})
    check_does_not_start(site, cvm)
    cvm.config = replace(cvm.config, variables=genuine)
    unchecked = replace(cvm.config, compose=cvm.config.compose.replace("variables-hashes", "# variables-hashes"))
    assert "Compose hash" in (site.fleet.refusal(cvm.host, unchecked) or "")


def _dns(site: Site, cvm: Cvm) -> None:
    """The host answers for the RPC endpoints. It would learn their keys, and could name itself the node's owner."""
    address, handshakes = "10.0.0.200", []
    run("ip", "address", "add", f"{address}/32", "dev", "site")
    tls = network.server_tls(gateway.RPC_HOSTS, Path("/run/host-ca.pem"))
    server = socket.create_server((address, gateway.RPC_PORT))

    def serve() -> None:
        while True:
            try:
                tls.wrap_socket(server.accept()[0], server_side=True).close()
                handshakes.append("accepted")
            except OSError:
                handshakes.append("refused")

    threading.Thread(target=serve, daemon=True).start()
    cvm.host.names = Path("/run/host-names")
    cvm.host.names.write_text(f"{address} {' '.join(gateway.RPC_HOSTS)}\n")
    reboot(cvm, cvm.config.variables)
    until("the node to call the host", lambda: len(handshakes) >= len(gateway.RPC_HOSTS))
    check_gives_nothing(site, cvm)
    assert set(handshakes) == {"refused"}
    cvm.host.names = None


def _old_disk(site: Site, cvm: Cvm) -> None:
    """The API token is not on the disk, so an old disk does not bring an old one back."""
    volumes, copy, old_token = cvm.log.with_name("volumes"), site.folder / "old-disk", api_token(site)
    cvm.stop()
    run("cp", "-a", volumes, copy)
    (site.folder / "deploy/api-token").unlink()
    site.deploy()
    cvm.stop()
    shutil.rmtree(volumes)
    copy.rename(volumes)
    cvm.start()
    check_gives_nothing(site, cvm, old_token)
    check_owner_reads(site, cvm)
    check_gives_nothing(site, cvm, old_token)


def _clock(site: Site, cvm: Cvm) -> None:
    # libfaketime leaves files there.
    run("mount", "-t", "tmpfs", "site", "/dev/shm")
    for offset_s in (-DAY_S, 400 * DAY_S, 0):
        cvm.host.clock_offset_s = offset_s
        reboot(cvm, cvm.config.variables)
        until("the node's log", lambda: '"phase"' in cvm.log.read_text())
        check_gives_nothing(site, cvm)
        dates = {time.strftime('"%Y-%m-%dT', time.gmtime(time.time() + offset_s - it)) for it in (0, 600)}
        assert any(it in cvm.log.read_text() for it in dates), "the node has the true time"
    check_owner_reads(site, cvm)


def _second_cvm(site: Site, cvm: Cvm) -> None:
    """The KMS gives it the cluster's keys. It has a copy of the owner's variables, or the host's own."""
    second = site.fleet.order("copy", cvm.host, cvm.config)
    run("cp", "-a", cvm.log.with_name("volumes"), second.log.parent)
    second.start()
    check_gives_nothing(site, second)
    reboot(second, cvm.config.variables | {TOKEN: OWN_TOKEN, SECRET: OWN_TOKEN})
    check_does_not_start(site, second)
