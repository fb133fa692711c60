#!/usr/bin/env python3
"""Records a small data directory of a release in tests/compat/samples. It needs the default ports of `synod up`.

usage: record_sample.py PROGRAM VERSION
"""

import base64
import json
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

PORT = 8081
TRADE = {"type": "sell", "with": 2, "amount": 0.25, "price": "4.20", "note": "Zähler"}


def request(path: str, body: object = None, key: str = "") -> Any:
    headers = {"Content-Type": "application/json"} | ({"Idempotency-Key": key} if key else {})
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{PORT}/{path}", data, headers)) as response:
        return json.load(response)


def write(version: str) -> dict[str, Any]:
    """Returns what every later release must show."""
    for number in range(5):
        request("increment?forward=true", {}, f"increment-{number}")
    trade = request("trades", TRADE, "trade")["trade"]
    expected = {"trade_replays": [{"port": PORT, "key": "trade", "body": TRADE, "id": trade["id"]}]}
    if version != "0.1.0":
        pair = {"key": base64.b64encode(b"colour").decode(), "value": base64.b64encode(version.encode()).decode()}
        request("v3/kv/put", pair)
        expected["keys"] = request("v3/kv/range", {"key": pair["key"]})["kvs"]
    return expected | {
        "counter": request("counter")["value"],
        "balances_wh": {it["token_id"]: it["balance_wh"] for it in request("balances")["balances"]},
        "log_id": request("status")["log"]["log_id"],
        "trades": request("trades?from=0")["trades"],
        "operations": request("log?from=0")["operations"],
    }


def without_local_details(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Logs and generated options name the folder that the recording ran in."""
    member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
    return None if member.name.endswith((".log", ".toml")) else member


def main(program: str, version: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        data, log = Path(folder, "data"), Path(folder, "up.log")
        command = [Path(program).resolve(), "up", "--no-prompt", "--data-dir", data]
        with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as cluster:
            try:
                while "\nready" not in log.read_text():
                    if cluster.poll() is not None:
                        sys.exit(log.read_text())
                    time.sleep(0.1)
                expected = write(version)
            finally:
                cluster.send_signal(signal.SIGINT)
        (data / "expected.json").write_text(json.dumps(expected, indent=1))
        with tarfile.open(Path(__file__).with_name("samples") / f"{version}.tar.gz", "w:gz") as archive:
            archive.add(data, "data", filter=without_local_details)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
