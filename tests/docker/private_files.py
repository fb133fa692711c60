"""What lies beside a compose file reaches its services, and nothing that others can read."""

import json
import os
from pathlib import Path
from unittest.mock import patch

import simulated
from harness.tools import run
from images import PYTHON
from machine import eventually
from probes import fetch
from simulated import NAME

# Every private text has this word.
MARK = "tulip-4711"
VALUE = f' {MARK} $a #b "c" \\\\d'
COMPOSE = """services:
  web:
    image: python:3.13-slim
    init: true
    command: [sh, /start.sh]
    env_file: web.env
    environment: {FROM_DOTENV: "${VALUE}", FROM_SHELL: "${IN_SHELL:-unset}"}
    healthcheck: {test: 'test -n "${NAME}"', interval: 1s}
    ports: ["8000:8000"]
    secrets: [key]
    volumes: [./start.sh:/start.sh:ro, ./site:/www/site, ./site/uploads:/www/uploads, ./starts.txt:/www/starts]
secrets:
  key: {file: ./key.pem}
"""
START = f"""# {MARK}
echo start >>/www/starts
echo upload >/www/uploads/file
python -c "import json, os; print(json.dumps(dict(os.environ)))" >/www/variables
cat /run/secrets/key >/www/key
head -c 9000000 /dev/urandom >/www/site/large
exec python -m http.server 8000 -d /www
"""
FILES = {
    "compose.yaml": COMPOSE,
    "start.sh": START,
    ".env": f"VALUE='{VALUE}'\nNAME={MARK}\n",
    "web.env": "\ufeffFROM_FILE=${NAME}-file\r\n",
    "key.pem": f"{MARK}-key",
    "site/index.txt": f"{MARK}-1",
    "starts.txt": f"{MARK}\n",
}


def _public(it: simulated.Deployment, output: str) -> dict[str, bytes]:
    """The measured file, the logs and the bucket."""
    stored = [path for path in (it.folder / "bucket").rglob("*") if path.is_file()]
    logs = list((it.folder / "deploy").rglob("*.log"))
    assert stored and any(path.name == "application.log" and path.stat().st_size for path in logs)
    measured = [it.folder / "deploy/apps" / NAME / name for name in ("app-compose.json", "app-compose.yaml")]
    return {str(path): path.read_bytes() for path in stored + logs + measured} | {"synod deploy": output.encode()}


def check(folder: Path) -> None:
    with simulated.deployment(folder, PYTHON, copies=1) as it, patch.dict(os.environ, IN_SHELL=MARK):

        def get(path: str) -> str:
            address = it.address(it.copy_that_is("serving"))
            return eventually(path, lambda: fetch(address, 8000, path))

        it.write(FILES)
        output = it.deploy()
        variables = json.loads(get("/variables"))
        assert [variables[f"FROM_{name}"] for name in ("DOTENV", "FILE", "SHELL")] == [VALUE, f"{MARK}-file", "unset"]
        assert [get(path) for path in ("/key", "/site/index.txt", "/site/uploads/file")] == [
            f"{MARK}-key",
            f"{MARK}-1",
            "upload",
        ]

        # A changed read-only file is an upgrade. The files of a writable mount belong to the service.
        measured = it.folder / "deploy/apps" / NAME / "app-compose.json"
        before = measured.read_text()
        it.write({"site/index.txt": f"{MARK}-2"})
        refusal = it.deploy(code=1)
        assert "index.txt" in refusal and measured.read_text() == before, refusal
        (folder / "site/index.txt").unlink()
        it.write({"key.pem": f"{MARK}-new"})
        output += refusal + it.deploy()
        assert measured.read_text() != before
        assert (get("/site/index.txt"), get("/starts")) == (f"{MARK}-1", f"{MARK}\nstart\nstart")
        assert get("/key") == f"{MARK}-new"

        it.synod("app", "snapshot", NAME)
        eventually("the bucket has data", lambda: any(path.is_file() for path in (folder / "bucket").rglob("*")))
        output += run("docker", "logs", it.container(it.copy_that_is("serving")), with_errors=True)
        assert not (leaks := [name for name, data in _public(it, output).items() if MARK.encode() in data]), leaks
