#!/usr/bin/env python3
"""Moves unmodified kube-apiserver from etcd to Synod with `synod kv import`, while it creates objects.

The import is killed once, etcd compacts, and Synod loses its leader. Every object must keep its content and its
resource version. It needs kube-apiserver, etcd, etcdctl and openssl on the PATH. SYNOD_BINARY names the synod binary.
"""

import argparse
import json
import os
import secrets
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

import kubernetes
from harness import clusters, tools
from harness.clusters import Cluster
from harness.tools import say, until
from kubernetes import ApiServer

RESOURCES = (
    "/api/v1/configmaps",
    "/api/v1/events",
    "/api/v1/namespaces",
    "/api/v1/services",
    "/apis/scheduling.k8s.io/v1/priorityclasses",
)


def objects(api: ApiServer) -> list[Any]:
    def items(path: str) -> Any:
        return until(path, lambda: json.loads(api.call(path)[1] or "{}").get("items"))

    return [item for path in RESOURCES for item in items(path)]


def create(api: ApiServer, names: list[str]) -> None:
    with ThreadPoolExecutor(kubernetes.WRITERS) as pool:
        list(pool.map(api.create, names))


def compact(port: int) -> None:
    revision = clusters.request(port, "/v3/maintenance/status", {})["header"]["revision"]
    # `clusters.request` would present Synod's token, which etcd 3.4 refuses on a write.
    subprocess.run(["etcdctl", f"--endpoints=127.0.0.1:{port}", "compact", "--physical", revision], check=True)


def scenario(folder: Path, etcd: Cluster, synod: Cluster, count: int) -> None:
    node, source = min(set(synod.ports) - {synod.leader()}), etcd.leader()
    with urllib.request.urlopen(f"http://127.0.0.1:{node}/ca.pem", timeout=30) as response:
        (folder / "synod.pem").write_bytes(response.read())
    command = [tools.synod_binary(), "kv", "import", f"--from=127.0.0.1:{source}"]
    command += [f"--node=https://127.0.0.1:{node}", f"--tls-ca={folder}/synod.pem"]
    names = [f"object-{number}" for number in range(count)]
    api = ApiServer(folder, f"http://127.0.0.1:{source}")
    with api.running():
        create(api, names[0::3])
        # An event has a lease.
        event = {"metadata": {"name": "moving"}, "involvedObject": {"namespace": "default"}}
        api.call("/api/v1/namespaces/default/events", event)
        with tools.running(command) as interrupted:
            until("some keys", lambda: clusters.request(node, "/v3/synod/import", {"action": "LIST"}).get("kvs"))
            interrupted.kill()
        create(api, names[1::3])
        compact(source)
        with tools.running(command) as following:
            kubernetes.write(api, synod, names[2::3])
            kubernetes.check(api, names)
            before = objects(api)
            if following.poll() is not None:
                sys.exit("The import did not keep following etcd.")
    subprocess.run([*command, "--switch"], check=True)
    api = ApiServer(folder, ",".join(f"https://127.0.0.1:{port}" for port in synod.ports))
    with api.running():
        if objects(api) != before:
            sys.exit("The objects or their resource versions differ after the move.")
        api.create("after")
        created = json.loads(api.call(f"{kubernetes.OBJECTS}/after")[1])
        versions = [int(item["metadata"]["resourceVersion"]) for item in (*before, created)]
        if versions.pop() <= max(versions):
            sys.exit("A resource version went back after the move.")
    say(f"All {len(before)} objects have the same content and resource version on Synod.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=6_000)
    args = parser.parse_args()
    with tools.scratch("kubernetes-") as folder:
        kubernetes.make_certificates(folder)
        settings = kubernetes.deployed_settings()
        os.environ.update(settings, SYNOD_HTTP_TOKEN=secrets.token_hex(16), SYNOD_HTTP_CLIENT_CA=str(folder / "ca.pem"))
        with clusters.etcd() as etcd, clusters.synod() as synod:
            scenario(folder, etcd, synod, args.objects)


if __name__ == "__main__":
    main()
