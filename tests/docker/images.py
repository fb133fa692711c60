"""The images of the checks. A disposable host reaches no public registry, so it has stand-ins for the stock images."""

import contextlib
import functools
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from harness.tools import ROOT, SYNOD, run
from machine import IS_DISPOSABLE

ENGINE = "docker:29-dind"
PYTHON = "python:3.13-slim"
# Only a disposable host has it. It has Python and OpenSSL, for ingress.py.
INGRESS = "stand-in/dstack-ingress:1"
# The registry of a disposable host. Its engines use it in place of Docker Hub.
MIRROR = "198.18.0.1:5000"
PREPARED = ROOT / "target/docker"
NODE = PREPARED / "node-26"
# Takes the place of a second optimised build. The program may be linked dynamically, so its libraries come along.
CARGO = """#!/bin/sh -e
install -D files/synod target/x86_64-unknown-linux-gnu/release/synod
cp -r files /image
"""
REDIS = """COPY redis-entrypoint /usr/local/bin/docker-entrypoint.sh
RUN ln -s redis-check-rdb /usr/bin/redis-server
WORKDIR /data
VOLUME /data
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
"""
# The stand-in for Python already has the one package that the examples install.
PIP = """#!/bin/sh -e
[ "$1 ${2%==*}" = "install psycopg2-binary" ]
"""


def install_node() -> None:
    """The signer is TypeScript, which the Node.js of Debian cannot run."""
    if not (NODE / "bin/node").exists():
        run("micromamba", "create", "--quiet", "--yes", f"--prefix={NODE}", "--channel=conda-forge", "nodejs=26")


def libraries(program: Path | str) -> list[str]:
    return re.findall(r"/\S+", subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout)


def build(name: str, context: Path, *flags: str) -> str:
    run("docker", "build", "--quiet", f"--tag={name}", *flags, context)
    return name


@contextlib.contextmanager
def _context(*programs: Path | str) -> Iterator[Path]:
    """A build context. Its folder `files` has these programs of the machine, and their libraries."""
    with tempfile.TemporaryDirectory() as folder:
        (files := Path(folder, "files")).mkdir()
        for path in {*map(str, programs), *(it for program in programs for it in libraries(program))}:
            # The stand-ins have /lib as a link.
            target = files / re.sub(r"^/(?=lib)", "/usr/", path).lstrip("/")
            run("install", "-D", path, target)
        yield Path(folder)


def _extend(name: str, base: str, steps: str, *programs: Path | str, **scripts: str) -> str:
    with _context(*programs) as context:
        for script, text in scripts.items():
            run("install", "-D", "/dev/stdin", context / "files/usr/local/bin" / script, stdin=text)
        shutil.copy(Path(__file__).with_name("redis-entrypoint"), context)
        (context / "Dockerfile").write_text(f"FROM {base}\nCOPY files /\n{steps}")
        return build(name, context)


def publish(image: str, name: str) -> str:
    """Pushes the image to a disposable host's registry, and returns its reference with a digest."""
    run("docker", "tag", image, f"{MIRROR}/{name}")
    (digest,) = re.findall(r"digest: (\S+)", run("docker", "push", f"{MIRROR}/{name}"))
    return f"{MIRROR}/{name.partition(':')[0]}@{digest}"


def _make_stand_in(name: str) -> None:
    match name:
        case "redis:8.2":
            programs = [f"/usr/bin/{it}" for it in ("redis-check-rdb", "redis-cli", "setpriv")]
            # Otherwise the file would replace BusyBox, to which that name is a link.
            base = _extend("without-setpriv", pull(PYTHON), "RUN rm /usr/bin/setpriv")
            publish(_extend("stand-in", base, REDIS, *programs), f"library/{name}")
        case "node:26-alpine":
            steps = f"RUN ln -s {NODE}/bin/node /usr/local/bin/node"
            publish(_extend("stand-in", pull(PYTHON), steps, NODE / "bin/node", "/usr/bin/bash"), f"library/{name}")
        case _ if name == INGRESS:
            publish(_extend("stand-in", pull(PYTHON), "", "/usr/bin/openssl"), name)
        case _ if name == ENGINE:
            publish(pull("docker:26.1-dind"), f"library/{name}")


@functools.cache
def pull(name: str) -> str:
    """Gets a stock image, so that `synod` can pin it."""
    if IS_DISPOSABLE and subprocess.run(["docker", "pull", name], capture_output=True, check=False).returncode:
        _make_stand_in(name)
    run("docker", "pull", "--quiet", name)
    return name


@functools.cache
def python_with_pip() -> str:
    return _extend("python-with-pip", pull(PYTHON), "", pip=PIP) if IS_DISPOSABLE else pull(PYTHON)


@functools.cache
def example(name: str) -> str:
    """Builds the Dockerfile of examples/NAME, and publishes the image."""
    folder = ROOT / "examples" / name
    text = (folder / "Dockerfile").read_text()
    base = text.split()[1]
    text = text.replace(base, python_with_pip() if base == PYTHON else pull(base), 1)
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        return publish(build(name, folder, f"--file={file.name}"), f"examples/{name}")


@contextlib.contextmanager
def _with_synod() -> Iterator[Path]:
    with _context() as context:
        shutil.copy(SYNOD, context / "files/synod")
        for library in libraries(SYNOD):
            run("cp", "--parents", library, context / "files")
        yield context


@functools.cache
def synod() -> str:
    """The last stage of the shipped Dockerfile, with the binary under test."""
    last_stage = (ROOT / "Dockerfile").read_text().rpartition("FROM scratch")[2]
    with _with_synod() as context:
        run("install", "-d", "-m700", context / "files/data")
        first_stage = "FROM python:3.13-slim AS build\nCOPY files /image\nRUN chown 65532:65532 /image/data\n"
        (context / "Dockerfile").write_text(f"{first_stage}FROM scratch{last_stage}")
        return publish(build("synod", context), "synod")


def chain() -> str:
    anvil = (ROOT / "contracts/node_modules/.bin/anvil").resolve()
    steps = f"RUN mkdir -p /anvil/contracts/node_modules/.bin && ln -s {anvil} /anvil/contracts/node_modules/.bin/anvil"
    base = _extend("with-anvil", pull("node:26-alpine"), steps, anvil)
    flags = ["--target=chain", f"--build-arg=NODE_IMAGE={base}", f"--file={ROOT}/simulator/Dockerfile"]
    return build("chain", ROOT, *flags)


def simulator() -> str:
    base = _extend("with-cargo", pull(PYTHON), "", cargo=CARGO)
    with _with_synod() as context:
        # This builder would run the chain's stage too.
        text = (ROOT / "simulator/Dockerfile").read_text()
        (context / "Dockerfile").write_text(re.sub(r"(?s)FROM [^\n]* AS chain.*?(?=FROM)", "", text))
        return build("simulator", context, f"--build-arg=RUST_IMAGE={base}")
