#!/usr/bin/env python3
"""Runs unmodified kube-apiserver on Synod, with the settings of app-compose.yaml and a client certificate.

A proxy gives all clients one address and keeps cutting their connections. Synod's leader is killed halfway through the
writes. No acknowledged object may be lost, and a quiet watch and a lock waiter must survive.
It needs kube-apiserver, etcdctl and openssl on the PATH. SYNOD_BINARY names the synod binary.
"""

import argparse
import contextlib
import hashlib
import http.client
import json
import os
import re
import secrets
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

from harness import clusters, tools
from harness.clusters import Cluster
from harness.tools import say, until

OBJECT_BYTES = 4096
WRITERS = 16
OBJECTS = "/api/v1/namespaces/default/configmaps"
# `synod up` supplies the chain, the guest agents, the directories and the addresses.
LOCAL_OPTIONS = re.compile(
    "chain-id|contract|rpc-.*|collateral|data-dir|dstack-socket|.*host|.*-port|anchor-.*|variables-.*"
)


def deployed_settings() -> dict[str, str]:
    options = (tools.ROOT / "app-compose.yaml").read_text().partition("[policy]")[0]
    pairs = re.findall(r'^\s*([a-z-]+) = "?([^"\s]+)', options, re.MULTILINE)
    kept = [pair for pair in pairs if not LOCAL_OPTIONS.fullmatch(pair[0])]
    return {f"SYNOD_{name.upper().replace('-', '_')}": text for name, text in kept}


def make_certificates(folder: Path) -> None:
    """An operator's CA, and one certificate under it for the clients and for kube-apiserver's own port."""
    leaf = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    for name, options in (("ca", []), ("client", [*leaf, "-addext", "subjectAltName=IP:127.0.0.1"])):
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/O=system:masters/CN={name}"]
        command += ["-addext", f"keyUsage={'digitalSignature' if options else 'keyCertSign'}"]
        command += ["-keyout", f"{name}.key", "-out", f"{name}.pem", *options]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)


class Proxy:
    """Passes TCP through to each node, as a dstack gateway does, until the program ends."""

    def __init__(self, ports: range, cut_every_s: float) -> None:
        self.open: list[socket.socket] = []
        self.cuts = 0
        listeners = {port: socket.create_server(("127.0.0.1", 0)) for port in ports}
        self.urls = ",".join(f"https://127.0.0.1:{it.getsockname()[1]}" for it in listeners.values())
        for route in listeners.items():
            threading.Thread(target=self.serve, args=route, daemon=True).start()
        threading.Thread(target=self.keep_cutting, args=[cut_every_s], daemon=True).start()

    def serve(self, port: int, listener: socket.socket) -> None:
        while True:
            threading.Thread(target=self.connect, args=(listener.accept()[0], port), daemon=True).start()

    def connect(self, client: socket.socket, port: int) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as node:
            self.open.append(client)
            responses = threading.Thread(target=self.forward, args=(node, client), daemon=True)
            responses.start()
            self.forward(client, node)
            responses.join()

    @staticmethod
    def forward(source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(1 << 18):
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def keep_cutting(self, every_s: float) -> None:
        while True:
            time.sleep(every_s)
            for _ in range(len(self.open)):
                with contextlib.suppress(OSError):
                    self.open.pop(0).shutdown(socket.SHUT_RDWR)
            self.cuts += 1


def content(name: str) -> dict[str, str]:
    return {"value": hashlib.shake_128(name.encode()).hexdigest(OBJECT_BYTES // 2)}


class ApiServer:
    """kube-apiserver, and a connection to it for each thread."""

    def __init__(self, folder: Path, servers: str) -> None:
        self.folder, self.servers, self.port = folder, servers, tools.free_ports(1)
        self.tls = ssl.create_default_context(cafile=folder / "ca.pem")
        self.tls.load_cert_chain(folder / "client.pem", folder / "client.key")
        self.local = threading.local()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        command = f"""kube-apiserver --etcd-servers={self.servers} --etcd-cafile=synod.pem --etcd-certfile=client.pem
            --etcd-keyfile=client.key --bind-address=127.0.0.1 --secure-port={self.port} --advertise-address=127.0.0.1
            --endpoint-reconciler-type=none --tls-cert-file=client.pem --tls-private-key-file=client.key
            --client-ca-file=ca.pem --service-account-issuer=https://localhost --service-account-key-file=client.key
            --service-account-signing-key-file=client.key --service-cluster-ip-range=10.0.0.0/24"""
        with (
            (self.folder / "kube-apiserver.log").open("ab") as log,
            tools.running(command.split(), cwd=self.folder, stdout=log, stderr=log) as process,
        ):
            until("kube-apiserver", lambda: self.call("/readyz")[0] == HTTPStatus.OK)
            yield
            process.kill()

    def call(self, path: str, body: object = None) -> tuple[int, bytes]:
        """The status is 0 if there is no response."""
        if not hasattr(self.local, "link"):
            self.local.link = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=70, context=self.tls)
        link, method = self.local.link, "POST" if body else "GET"
        try:
            link.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = link.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            link.close()
            return 0, b""

    def create(self, name: str) -> None:
        """A conflict acknowledges an earlier attempt whose response was lost."""
        body = {"metadata": {"name": name}, "data": content(name)}
        until(name, lambda: self.call(OBJECTS, body)[0] in (HTTPStatus.CREATED, HTTPStatus.CONFLICT))

    def list_all(self) -> Any:
        status, body = self.call(OBJECTS)
        return json.loads(body) if status == HTTPStatus.OK else None


@contextlib.contextmanager
def bystanders(folder: Path, proxy: Proxy) -> Iterator[None]:
    """A watch on a quiet key, and a lock with a holder and a waiter. They are checked when the block ends."""
    etcdctl = ["etcdctl", f"--endpoints={proxy.urls}", "--cacert=synod.pem", "--cert=client.pem", "--key=client.key"]

    def run(*words: str) -> str:
        return subprocess.run([*etcdctl, *words], cwd=folder, check=False, capture_output=True, text=True).stdout

    def start(name: str, *words: str) -> "subprocess.Popen[bytes]":
        log = stack.enter_context((folder / f"{name}.log").open("wb"))
        return stack.enter_context(tools.running([*etcdctl, *words], cwd=folder, stdout=log, stderr=log))

    def printed(name: str, text: str) -> bool:
        return any(line.startswith(text) for line in (folder / f"{name}.log").read_text().splitlines())

    with contextlib.ExitStack() as stack:
        watch = start("watch", "watch", "/quiet")
        until("the watch", lambda: run("put", "/quiet", "before") and printed("watch", "before"))
        holder = start("holder", "lock", "--ttl=30", "/lock")
        until("the lock", lambda: printed("holder", "/lock/"))
        waiter = start("waiter", "lock", "--ttl=30", "/lock")
        until("the waiter", lambda: run("get", "--prefix", "/lock/").count("/lock/") > 1)
        yield
        if any(process.poll() is not None for process in (watch, holder, waiter)) or printed("waiter", "/lock/"):
            sys.exit("The watch, the lock's holder or its waiter did not survive.")
        until("a put", lambda: run("put", "/quiet", "after"))
        until("the watch's event", lambda: printed("watch", "after"))
        holder.terminate()
        until("the waiter to get the lock", lambda: printed("waiter", "/lock/"))
        say(f"The quiet watch and the lock waiter survived {proxy.cuts} cuts of all connections.")


def write(api: ApiServer, synod: Cluster, names: list[str]) -> None:
    began, leader = time.monotonic(), 0
    with ThreadPoolExecutor(WRITERS) as pool:
        for done, _ in enumerate(pool.map(api.create, names)):
            if done == len(names) // 2:
                leader = synod.leader()
                os.kill(synod.pids[synod.ports.index(leader)], signal.SIGKILL)
    if synod.leader() == leader:
        sys.exit("Synod has no new leader, so the wrong process was killed.")
    say(f"Created {len(names)} objects in {time.monotonic() - began:.0f} s. Synod's leader was killed halfway.")


def check(api: ApiServer, names: list[str]) -> None:
    found = {item["metadata"]["name"]: item.get("data") for item in until("the list", api.list_all)["items"]}
    if lost := [name for name in names if found.get(name) != content(name)]:
        sys.exit(f"{len(lost)} acknowledged objects are lost or changed, such as {lost[0]}.")


def scenario(folder: Path, synod: Cluster, objects: int, cut_every_s: float) -> None:
    with urllib.request.urlopen(f"http://127.0.0.1:{synod.ports[0]}/ca.pem", timeout=30) as response:
        (folder / "synod.pem").write_bytes(response.read())
    proxy = Proxy(synod.ports, cut_every_s)
    api, names = ApiServer(folder, proxy.urls), [f"object-{number}" for number in range(objects)]
    with bystanders(folder, proxy):
        with api.running():
            write(api, synod, names)
            cuts = proxy.cuts
            until("another cut", lambda: proxy.cuts > cuts)
            check(api, names)
        # The first list came from a cache that a watch had filled. A new process has to read the store.
        with api.running():
            check(api, names)
        say("kube-apiserver listed every object, before and after its own restart.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=20_000)
    parser.add_argument("--cut-every", type=float, default=60, metavar="SECONDS")
    args = parser.parse_args()
    with tools.scratch("kubernetes-") as folder:
        make_certificates(folder)
        settings = deployed_settings()
        say(" ".join(f"{name}={text}" for name, text in settings.items()))
        os.environ.update(settings, SYNOD_HTTP_TOKEN=secrets.token_hex(16), SYNOD_HTTP_CLIENT_CA=str(folder / "ca.pem"))
        with clusters.synod() as synod:
            scenario(folder, synod, args.objects, args.cut_every)


if __name__ == "__main__":
    main()
