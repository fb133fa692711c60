#!/usr/bin/env -S python3 -B
"""Records a small data directory of a release in tests/compat/samples, with volumes, a local directory and a
scheduled backup. A second file has the folder of a class.

usage: record_sample.py PROGRAM VERSION
It needs root, /dev/fuse and the default ports of `synod up`.
"""

import base64
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from recording import HERE, OWNER, archive, run, wait_for

PORT = 8081
TRADE = {"type": "sell", "with": 2, "amount": 0.25, "price": "4.20", "note": "Zähler"}
# The files of a volume's checkpoint.
FILL = """mkdir sub && seq 3600 >sub/größe && ln sub/größe hard && ln -s sub/größe link && echo one >version &&
truncate -s 1M sparse && echo end >>sparse && chown 7:8 hard && chmod 640 hard && touch -d @1000.5 hard sparse"""
# The later changes, which are only in records.
EDIT = """echo two >new && mv new version && echo patch | dd of=hard bs=6 seek=2730 conv=notrunc status=none &&
truncate -s 16500 hard && touch -m -d @2000.25 hard"""
DESCRIBE = "cat version && readlink link && stat -c '%n %s %a %.2Y' hard sparse && sha256sum hard link sparse"


def request(path: str, body: object = None, key: str = "", port: int = PORT) -> Any:
    headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{port}/{path}", data, headers)) as response:
        return json.load(response)


def write(version: str) -> dict[str, Any]:
    """Returns what every later release must show."""
    for number in range(5):
        request("increment?forward=true", {}, f"increment-{number}")
    trade = request("trades", TRADE, "trade")["trade"]
    pair = {"key": base64.b64encode(b"colour").decode(), "value": base64.b64encode(version.encode()).decode()}
    request("v3/kv/put", pair)
    return {
        "trade_replays": [{"port": PORT, "key": "trade", "body": TRADE, "id": trade["id"]}],
        "keys": request("v3/kv/range", {"key": pair["key"]})["kvs"],
        "counter": request("counter")["value"],
        "balances_wh": {it["token_id"]: it["balance_wh"] for it in request("balances")["balances"]},
        "log_id": request("status")["log"]["log_id"],
        "trades": request("trades?from=0")["trades"],
        "operations": request("log?from=0")["operations"],
    }


@contextmanager
def cluster(program: Path, data: Path, **variables: str) -> Iterator[None]:
    log = data / "up.log"
    command = [str(program), "up", "--no-prompt", "--apps=1", f"--data-dir={data}"]
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, env=variables) as up:
        try:
            wait_for("the cluster", lambda: "\nready" in log.read_text() or up.poll() is not None)
            if up.poll() is not None:
                sys.exit(log.read_text())
            yield
        finally:
            up.send_signal(signal.SIGINT)


def guard_command(program: Path, data: Path, name: str, folder: Path) -> list[str]:
    return [
        *(str(program), "guard", f"--counter={name}", f"--dir={folder}", f"--owner={OWNER}"),
        *(f"--dstack-socket={data}/agents/app1.sock", *(data / "guard.flags").read_text().split()),
    ]


def fill_local_directory(program: Path, data: Path) -> str:
    """Returns the description of its files."""
    (data / "local").mkdir()
    guard = [*guard_command(program, data, "local", data / "local"), "--local"]
    return run(data, *guard, "--", "sh", "-c", f"cd local && {FILL} && {DESCRIBE}")


class Volume:
    """A volume of the first application. It is mounted outside the cluster's folder, which gets rolled back."""

    def __init__(self, program: Path, data: Path, name: str, *flags: str) -> None:
        self.data, self.dir = data, data.with_name(name)
        self.dir.mkdir()
        self.guard = [*guard_command(program, data, name, self.dir), *flags]

    def command(self, script: str, *flags: str) -> list[str]:
        return [*self.guard, *flags, "--", "sh", "-c", f"cd {self.dir} && {script}"]

    def fill(self) -> dict[str, str]:
        """Writes the files and takes a snapshot. Returns its number and its description."""
        files = run(self.data, *self.command(f"{FILL} && {DESCRIBE}"))
        run(self.data, *self.command("sleep 5", "--snapshot-interval=1s"))
        newest = run(self.data, *self.guard, "--snapshots").splitlines()[-1]
        return {"snapshot": str(int(newest.split()[0])), "in_snapshot": files}

    def edit(self) -> dict[str, str]:
        return {"latest": run(self.data, *self.command(f"{EDIT} && {DESCRIBE}"))}


def save_copy(program: Path, data: Path, volume: Volume) -> str:
    """Rolls the cluster back under a running guard, which then saves its data. Returns the description of that data."""
    older, report = shutil.copytree(data, data.with_name("older"), symlinks=True), data.with_name("report")
    script = f"echo three >version && ({DESCRIBE}) >{report}.new && mv {report}.new {report} && exec sleep infinity"
    # The mount hides the saved file, except from a descriptor that was opened before it.
    beneath = Path(f"/proc/self/fd/{os.open(volume.dir, os.O_RDONLY)}/.synod")
    with ExitStack() as cleanup:
        with cluster(program, data):
            guard = cleanup.enter_context(subprocess.Popen(volume.command(script)))
            cleanup.callback(wait_for, "guard to exit", lambda: stop(guard))
            wait_for("the last write", report.exists)
        shutil.rmtree(data)
        older.rename(data)
        with cluster(program, data):
            wait_for("the saved copy", lambda: list(beneath.glob("saved-" + "?" * 16)))
            wait_for("guard to exit", lambda: stop(guard))
    shutil.copytree(volume.dir, data / "saved")
    return report.read_text()


def stop(guard: subprocess.Popen[bytes]) -> bool:
    """Signals guard, and returns whether it has exited. A frozen copy needs two signals."""
    guard.terminate()
    return guard.poll() is not None


def last_backup() -> Any:
    """Asks every node, because a follower lists the leader's backup only minutes later."""
    return next(filter(None, (request("backups", port=PORT + offset)["last"] for offset in range(3))), None)


def record_class(program: Path, version: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        (home := Path(folder, "home")).mkdir()
        run(home, HERE / "increment_in_class", program, home, "--class=new")
        archive(home, HERE / f"samples/class-{version}.tar.gz", (".log", ".toml"))


def main(program: Path, version: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        data, backups = Path(folder, "data"), Path(folder, "data/backups")
        backups.mkdir(parents=True)
        # The threshold is in KiB, and so low that the sample has a Raft snapshot.
        with cluster(program, data, SYNOD_SNAPSHOT_AFTER="64"):
            expected = write(version)
            local = fill_local_directory(program, data)
            resident = Volume(program, data, "resident", "--keep-snapshots=4")
            packed = Volume(program, data, "packed", f"--bucket={data}/bucket")
            volumes = {it.dir.name: it.fill() | it.edit() for it in (resident, packed)}
        saved = save_copy(program, data, resident)
        expected["volumes"] = volumes | {"command": DESCRIBE, "saved": saved, "local": local}
        with cluster(program, data, SYNOD_BACKUP_TO=str(backups)):
            wait_for("a scheduled backup", last_backup)
            expected["scheduled_backup"] = {name: value for name, value in last_backup().items() if name != "url"}
        (data / "expected.json").write_text(json.dumps(expected, indent=1))
        # `synod up` writes the options and flags again at each start.
        archive(data, HERE / f"samples/{version}.tar.gz", (".log", ".toml", ".flags"))
    record_class(program, version)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), sys.argv[2])
