"""Starts Synod and etcd as people deploy them: five voters, TLS, and a user with a role.

Synod's nodes run the image's build, which SYNOD_IMAGE_BINARY can name, with the settings of app-compose.yaml.
"""

import contextlib
import ctypes
import fcntl
import json
import os
import re
import secrets
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import clusters
import providers
from clusters import ROOT, Cluster
from harness.kv_client import prefix

VOTERS = 5
# The exit code of `synod verify`.
REFUSED = 4
TARGET = "x86_64-unknown-linux-gnu"
# From linux/sched.h and linux/if_tun.h.
CLONE_NEWNET = 0x4000_0000
TUNSETIFF = 0x4004_54CA
IFF_TUN_NO_PI = 0x1001
# Sends every packet through the device once, on its way out. CUBIC is Linux's default, which a host may have changed.
DETOUR = """link set lo up
link set delay up mtu 65535 txqueuelen 10000
route add 127.0.0.1 dev delay src 127.0.0.1 table 1 congctl cubic
rule add priority 1 iif lo lookup 1
rule add priority 2 lookup local
rule delete priority 0
"""


def image_binary() -> str:
    """The binary that SYNOD_IMAGE_BINARY names. Without one, it builds with the Dockerfile's command and flags."""
    if not os.environ.get("SYNOD_IMAGE_BINARY"):
        steps = re.findall(r"(?m)^ENV (RUSTFLAGS=.*)|^RUN (cargo build .*)", (ROOT / "Dockerfile").read_text())
        script = "\n".join(f"export {flags}" if flags else build for flags, build in steps)
        environment = {**os.environ, "CARGO_TARGET_DIR": "target/image-build"}
        subprocess.run(["sh", "-ec", script], cwd=ROOT, env=environment, check=True)
        os.environ["SYNOD_IMAGE_BINARY"] = str(ROOT / f"target/image-build/{TARGET}/dist/synod")
    return os.path.abspath(os.environ["SYNOD_IMAGE_BINARY"])


def add_user(cluster: Cluster) -> None:
    """Enables authentication, and logs in a user who may read and write only the keys of the load."""
    leader, password = cluster.leader(), secrets.token_hex(16)

    def call(path: str, **body: object) -> dict[str, str]:
        return dict(cluster.request(leader, f"/v3/auth/{path}", body))

    for name in ("root", "load"):
        call("user/add", name=name, password=password)
        call("role/add", name=name)
        call("user/grant", user=name, role=name)
    call("role/grant", name="load", perm={"permType": "READWRITE", **prefix("key/")})
    call("enable")
    cluster.admin = cluster.admin or call("authenticate", name="root", password=password)["token"]
    cluster.token = call("authenticate", name="load", password=password)["token"]


def save_ca(cluster: Cluster, folder: Path) -> bool:
    """Verifies a node under the policy that its own evidence suggests, and returns whether that saved the CA."""
    verify = [clusters.synod_binary(), "verify", cluster.url(cluster.ports[0]), "--json"]
    refused = subprocess.run(verify, check=False, capture_output=True)
    if refused.returncode == REFUSED:
        (folder / "policy.toml").write_text(json.loads(refused.stdout)["advice"]["policy"] or "")
        verify += ["--policy", "policy.toml", "--save-ca", "ca.pem"]
        subprocess.run(verify, check=False, cwd=folder, capture_output=True)
    return (folder / "ca.pem").exists()


@contextlib.contextmanager
def synod() -> Iterator[Cluster]:
    binary, token = image_binary(), secrets.token_hex(16)
    options = [*providers.build_of(binary).options, "--auto-restart", "--http-tls", "cluster", "--http-token", token]
    # Otherwise the highest node would take over after 30 s, perhaps in a timed run.
    options.append("--no-preempt")
    with clusters.separate_nodes([binary], VOTERS, *options) as (cluster, folder):
        cluster.ca, cluster.admin = folder / "ca.pem", f"Bearer {token}"
        clusters.until("the CA", lambda: save_ca(cluster, folder))
        add_user(cluster)
        yield cluster


@contextlib.contextmanager
def etcd() -> Iterator[Cluster]:
    """Peers present certificates to each other, as Synod's do."""
    with clusters.scratch("certificates-") as folder:
        new = ["openssl", "req", "-x509", "-noenc", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
        for name, extensions in (("ca", []), ("member", [*signed, "-addext", "subjectAltName=IP:127.0.0.1"])):
            files = ["-subj", f"/O={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
            subprocess.run([*new, *files, *extensions], cwd=folder, check=True, capture_output=True)
        options: list[object] = ["--peer-client-cert-auth", "--peer-trusted-ca-file", folder / "ca.pem"]
        for side in ("--", "--peer-"):
            options += [f"{side}cert-file", folder / "member.pem", f"{side}key-file", folder / "member.key"]
        with clusters.etcd(*options, count=VOTERS, ca=folder / "ca.pem") as cluster:
            add_user(cluster)
            yield cluster


@contextlib.contextmanager
def round_trip(ms: int, kv_load: str) -> Iterator[None]:
    """Moves this thread, and so its new children, to a network namespace whose loopback is slow. It needs root."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as home:
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "Cannot create a network namespace")
        try:
            with open("/dev/net/tun", "r+b", buffering=0) as device:
                fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", IFF_TUN_NO_PI))
                for name, value in (("route_localnet", 1), ("accept_local", 1), ("rp_filter", 0)):
                    for interface in ("all", "delay"):
                        with open(f"/proc/sys/net/ipv4/conf/{interface}/{name}", "w") as setting:
                            setting.write(str(value))
                subprocess.run(["ip", "-batch", "-"], input=DETOUR, text=True, check=True)
                with subprocess.Popen([kv_load, "delay", str(ms // 2)], stdin=device) as line:
                    try:
                        yield
                    finally:
                        line.kill()
        finally:
            if libc.setns(home.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "Cannot leave the network namespace")
