"""Stands in for image registries, after the OCI distribution specification 1.1 and Docker Hub's token service."""

import base64
import re
from pathlib import Path

import network

PORT = 5443
HOSTS = ["registry.test", "registry.example", "registry-1.docker.io"]
LOGIN = "owner:pull-only"
# Any other digest is an index with both architectures.
MISSING, ARM_INDEX, ARM_IMAGE, AMD_IMAGE, PRIVATE = (f"sha256:{it * 64}" for it in "12345")


def start(root_certificate: Path) -> None:
    network.publish(*HOSTS)
    network.serve(PORT, network.server_tls(HOSTS, root_certificate), _answer)


def _answer(request: network.Request) -> network.Answer:
    authorization = request.headers.get("Authorization", "")
    if request.path.startswith("/token?service=registry&scope=repository"):
        is_owner = authorization == f"Basic {base64.b64encode(LOGIN.encode()).decode()}"
        return (200, {"token": "owner" if is_owner else "anybody"}) if is_owner or not authorization else (401, "")
    found = re.fullmatch(r"/v2/(.+)/(manifests|blobs)/(sha256:\w{64})", request.path)
    if not found:
        return 404, ""
    name, kind, digest = found.groups()
    if not authorization or (digest == PRIVATE and authorization != "Bearer owner"):
        challenge = f'Bearer realm="https://registry.test/token",service="registry",scope="repository:{name}:pull"'
        request.reply_headers["WWW-Authenticate"] = challenge
        return 401, {"errors": [{"code": "UNAUTHORIZED"}]}
    if digest == MISSING:
        return 404, {"errors": [{"code": "MANIFEST_UNKNOWN"}]}
    if kind == "blobs":
        return 200, {"os": "linux", "architecture": "arm64" if digest == ARM_IMAGE else "amd64"}
    if digest in (ARM_IMAGE, AMD_IMAGE):
        return 200, {"schemaVersion": 2, "config": {"digest": digest}}
    architectures = ["arm64"] if digest == ARM_INDEX else ["arm64", "amd64"]
    return 200, {"manifests": [{"platform": {"os": "linux", "architecture": it}} for it in architectures]}
