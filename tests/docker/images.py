"""Builds the shipped Dockerfiles outside the guest, where that is fast, and serves the images to its engine."""

import hashlib
import json
import re
import shutil
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.tools import ROOT, SYNOD, run
from programs import FOUNDRY

# QEMU maps this address to our loopback.
REGISTRY = "10.0.2.2:5000"
# Takes the place of a second optimised build. The program is linked dynamically, so its libraries come along.
CARGO = """#!/bin/sh -e
install -D synod target/x86_64-unknown-linux-gnu/release/synod
cp -r libraries /image
"""
REDIS = """FROM with-redis
COPY redis-entrypoint /usr/local/bin/docker-entrypoint.sh
WORKDIR /data
VOLUME /data
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
"""
ENGINE = f"""FROM with-engine
COPY engine-entrypoint /usr/local/bin/dockerd-entrypoint.sh
RUN mkdir /etc/docker && echo '{{ "insecure-registries": ["{REGISTRY}"] }}' >/etc/docker/daemon.json
ENV PATH=/usr/local/bin:/usr/bin:/usr/sbin
VOLUME /var/lib/docker
ENTRYPOINT ["dockerd-entrypoint.sh"]
"""
# The stock images that examples/shop names. They share one layer, so that the guest unpacks it only once.
STOCK = {
    "postgres": """COPY postgres-entrypoint /usr/local/bin/docker-entrypoint.sh
RUN echo postgres:x:999:999::/:/bin/sh >/etc/passwd && echo postgres:x:999: >/etc/group
RUN mkdir -p /var/lib/postgresql/data && chown 999:999 /var/lib/postgresql/data
ENV PGDATA=/var/lib/postgresql/data PATH=/usr/local/bin:/usr/bin:/usr/lib/postgresql/17/bin
VOLUME /var/lib/postgresql/data
STOPSIGNAL SIGINT
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["postgres"]
""",
    "redis": REDIS.partition("\n")[2]
    + "RUN sed -i 's| setpriv| /usr/bin/setpriv|' /usr/local/bin/docker-entrypoint.sh\n",
    "nginx": """RUN echo nobody:x:101:101::/:/bin/sh >/etc/passwd && echo nogroup:x:101: >/etc/group
RUN mkdir -p /etc/nginx /var/lib/nginx /var/log/nginx
STOPSIGNAL SIGQUIT
CMD ["/usr/sbin/nginx", "-g", "daemon off;"]
""",
}
# The base image already has the one package that the example installs.
PIP = """#!/bin/sh -e
[ "$1 ${2%==*}" = "install psycopg2-binary" ]
"""


class Images:
    """Each method returns a reference with a digest. Only the base images are stand-ins."""

    def __init__(self, prepared: Path, node_image: Path, work: Path) -> None:
        self._work = work
        shutil.copytree(node_image, work / "registry/synod")
        self._buildah("tag", self._buildah("pull", "--quiet", f"dir:{node_image}"), "synod")
        self._extend("scratch", prepared / "python", "/", "python:3.13-slim")
        self._extend("python:3.13-slim", prepared / "nodejs", "/usr/local", "node:24-alpine")
        self._prepared = prepared
        _serve(work / "registry")

    def node(self) -> str:
        return self._reference("synod")

    def example(self, name: str) -> str:
        return self._build(name, ROOT / "examples" / name)

    def redis(self) -> str:
        """Debian's Redis, laid out as in the stock image."""
        self._extend("scratch", self._prepared / "redis", "/", "with-redis")
        context = self._work / "redis"
        context.mkdir()
        shutil.copy(Path(__file__).with_name("redis-entrypoint"), context)
        (context / "Dockerfile").write_text(REDIS)
        return self._build("redis", context)

    def engine(self, prepared: Path) -> str:
        """Debian's Docker and Docker Compose, laid out as in Docker's dind image."""
        self._extend("scratch", prepared / "engine", "/", "with-engine")
        (self._work / "engine.Dockerfile").write_text(ENGINE)
        return self._build("engine", Path(__file__).parent, f"--file={self._work}/engine.Dockerfile")

    def shop(self, prepared: Path) -> dict[str, str]:
        """The images of examples/shop, by the last part of their names."""
        self._extend("scratch", prepared / "services", "/", "with-services")
        found = {}
        for name, steps in STOCK.items():
            (file := self._work / f"{name}.Dockerfile").write_text(f"FROM with-services\n{steps}")
            found[name] = self._build(f"shop/{name}", Path(__file__).parent, f"--file={file}")
        run("install", "/dev/stdin", self._work / "pip", stdin=PIP)
        self._extend("with-services", self._work / "pip", "/usr/bin/pip", "with-pip")
        return found | {"shop": self._build("shop/shop", ROOT / "examples/shop", "--from=with-pip")}

    def chain(self) -> str:
        anvil = (FOUNDRY / "anvil").resolve()
        self._extend("node:24-alpine", anvil, "/anvil/contracts/node_modules/.bin/anvil", "with-anvil")
        flags = ["--target=chain", "--build-arg=NODE_IMAGE=with-anvil", f"--file={ROOT}/simulator/Dockerfile"]
        return self._build("chain", ROOT, *flags)

    def simulator(self) -> str:
        context = self._work / "simulator"
        (context / "libraries").mkdir(parents=True)
        run("strip", SYNOD, "-o", context / "synod")
        # The archive's static binary has none.
        for library in re.findall(r"/\S+", run("ldd", SYNOD)):
            run("cp", "--parents", library, context / "libraries")
        run("install", "/dev/stdin", context / "cargo", stdin=CARGO)
        self._extend("python:3.13-slim", context / "cargo", "/usr/bin/cargo", "with-cargo")
        flags = ["--target=simulator", "--build-arg=RUST_IMAGE=with-cargo", f"--file={ROOT}/simulator/Dockerfile"]
        return self._build("simulator", context, *flags)

    def _buildah(self, *arguments: str | Path) -> str:
        storage = [f"--root={self._work}/store", "--runroot=/run/buildah", "--storage-driver=vfs"]
        return run("env", "BUILDAH_ISOLATION=chroot", "BUILDAH_FORMAT=docker", "buildah", *storage, *arguments)

    def _extend(self, base: str, source: Path, target: str, name: str) -> None:
        container = self._buildah("from", "--pull-never", base)
        self._buildah("copy", container, source, target)
        self._buildah("config", "--env=PATH=/usr/local/bin:/usr/bin", container)
        self._buildah("commit", "--rm", container, name)

    def _build(self, name: str, context: Path, *flags: str) -> str:
        self._buildah("bud", "--pull-never", f"--tag={name}", *flags, context)
        (self._work / "registry" / name).mkdir(parents=True, exist_ok=True)
        self._buildah("push", "--disable-compression", name, f"dir:{self._work}/registry/{name}")
        return self._reference(name)

    def _reference(self, name: str) -> str:
        manifest = (self._work / "registry" / name / "manifest.json").read_bytes()
        return f"{REGISTRY}/{name}@sha256:{hashlib.sha256(manifest).hexdigest()}"


def _serve(folder: Path) -> None:
    """The part of the OCI distribution API that a pull by digest needs."""

    class Registry(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            match re.split("[/:]", self.path.strip("/")):
                case ["v2"]:
                    body, kind = b"{}", "application/json"
                case ["v2", *name, "manifests", "sha256", _]:
                    body = folder.joinpath(*name, "manifest.json").read_bytes()
                    kind = json.loads(body)["mediaType"]
                case ["v2", *name, "blobs", "sha256", digest]:
                    body, kind = folder.joinpath(*name, digest).read_bytes(), "application/octet-stream"
                case _:
                    return self.send_error(404)
            self.send_response(200)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 5000), Registry).serve_forever, daemon=True).start()
