#!/usr/bin/env -S python3 -B
"""Records what `synod deploy` and `synod compose protect` of a release write, in tests/compat/deploy-VERSION.

usage: record_deployment.py PROGRAM VERSION
It needs ports 9730 to 9743, and all that tests/providers needs.
"""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from recording import APP, HERE, OWNER, archive, run

ROOT = HERE.parents[1]
SIMULATED = f'name = "synod"\nprovider = "simulator"\ndelay = "2s"\nport = 9730\napps = ["{APP}"]\n' + "".join(
    f'\n[node.{number}]\nhost = "{number}"\n' for number in (1, 2, 3)
)
DIGEST = "@sha256:" + "0" * 64
WHOLE = f"""name: whole
services:
  web:
    image: registry.example/web{DIGEST}
    ports: ["8000:80"]
    volumes: ["uploads:/uploads"]
  db:
    image: postgres:17{DIGEST}
    environment:
      POSTGRES_PASSWORD: ${{POSTGRES_PASSWORD:?}}
    volumes: ["db:/var/lib/postgresql/data"]
  queue:
    image: redis:8{DIGEST}
    volumes: ["queue:/data"]
volumes:
  uploads:
  db:
  queue:
x-synod:
  engine: docker:dind{DIGEST}
"""
FILES = f"""name: files
services:
  web:
    image: registry.example/web{DIGEST}
    env_file: web.env
    environment:
      GREETING: ${{GREETING}}
    volumes: ["./site:/site:ro", "./uploads:/uploads"]
x-synod:
  engine: docker:dind{DIGEST}
"""


def write_files(folder: Path) -> None:
    """Writes what FILES refers to: variables, and each kind of entry that a mount can have."""
    for name, content in {
        ".env": b"GREETING=hello\n",
        "web.env": b"COLOUR=mauve\n",
        "site/index.html": "Zähler\n".encode(),
        "uploads/logo": b"\xff\x00",
    }.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    (folder / "site/link").symlink_to("index.html")


def simulator(program: Path, target: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        site, app = Path(folder, "sim"), "deploy/simulator/app1"
        site.mkdir()
        (site / "deploy.toml").write_text(SIMULATED)
        try:
            run(site, program, "deploy", "--yes")
            run(site, program, "kv", "put", "colour", "mauve", "--deployment=deploy")
            flags = [*(site / "deploy/guard.flags").read_text().split(), "--local", f"--dir={app}", "--counter=db"]
            run(site, program, "guard", *flags, "--", "sh", "-c", f"echo hello >{app}/file")
        finally:
            run(site, program, "deploy", "--stop")
        archive(site, target / "simulator.tar.gz", (".log",))


def provider(program: Path, target: Path, name: str) -> None:
    """Deploys a cluster to the provider's stand-in."""
    (target / name).mkdir(exist_ok=True)
    files = "deploy.toml deploy/app-compose.json deploy/state.json deploy/api-token"
    script = f'synod deploy --yes --rpc-ca rpc-ca.pem && cp {files} "$0"'
    os.environ["SYNOD_BINARY"] = str(program)
    run(ROOT, ROOT / "tests/providers/main.py", "shell", name, "sh", "-c", script, target / name)


def protect(program: Path, target: Path) -> None:
    """Protects a service with guard, one with the sidecar, and two whole applications. `command` has the arguments."""
    shutil.copytree(ROOT / "examples/deployment", target / "protect/deployment", dirs_exist_ok=True)
    write_files(target / "protect/files")
    for name, text, flags in [
        ("redis", (ROOT / "examples/redis/compose.yaml").read_text(), f"--dir /data --owner {OWNER}"),
        ("signer", (ROOT / "examples/signer/compose.yaml").read_text(), "--sidecar"),
        ("whole", WHOLE, f"--owner {OWNER}"),
        ("files", FILES, f"--owner {OWNER}"),
    ]:
        folder = target / "protect" / name
        folder.mkdir(exist_ok=True)
        (folder / "compose.yaml").write_text(text)
        command = (
            f"compose protect compose.yaml {flags} --deployment ../deployment --max-cold-starts 0 --kms-id 3059 "
            f"--synod-image registry.example/synod{DIGEST}\n"
        )
        (folder / "command").write_text(command)
        run(folder, program, *command.split())
    # These keep secrets out of an owner's repository. The recorded ones are made up, and must be committed.
    for ignored in target.rglob(".gitignore"):
        ignored.unlink()


def main(program: Path, version: str) -> None:
    target = HERE / f"deploy-{version}"
    target.mkdir(exist_ok=True)
    protect(program, target)
    simulator(program, target)
    for name in ("dstack", "phala"):
        provider(program, target, name)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), sys.argv[2])
