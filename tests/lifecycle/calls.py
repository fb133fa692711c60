"""Commands and HTTP requests. A failure that may pass is an `OSError`, which `until` and the workloads retry."""

import http.client
import json
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import tools

# For each wait. Several clusters of debug builds can share two cores.
TIMEOUT_S = 180
REQUEST_TIMEOUT_S = 30

T = TypeVar("T")


def until(what: str, attempt: Callable[[], T | None]) -> T:
    return tools.until(what, attempt, TIMEOUT_S)


def command(*words: str | Path, code: int = 0, stdin: str = "", with_errors: bool = False) -> str:
    done = subprocess.run(words, input=stdin, capture_output=True, text=True, check=False)
    if done.returncode != code:
        name = " ".join(map(str, words[:3]))
        raise OSError(f"{name}: exit code {done.returncode}: {done.stdout[-1000:]}{done.stderr[-1000:]}")
    return done.stdout + done.stderr if with_errors else done.stdout


def request(url: str, body: object = None, tls: ssl.SSLContext | None = None, method: str = "", **headers: str) -> Any:
    data = None if body is None else json.dumps(body).encode()
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    message = urllib.request.Request(url, data, named, method=method or None)
    try:
        with urllib.request.urlopen(message, timeout=REQUEST_TIMEOUT_S, context=tls) as response:
            return json.load(response)
    except urllib.error.HTTPError as why:
        raise OSError(f"{url}: {why.code} {why.read(500)!r}") from None
    except (OSError, http.client.HTTPException, json.JSONDecodeError) as why:
        raise OSError(f"{url}: {why!r}") from None
