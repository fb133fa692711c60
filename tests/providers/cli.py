"""What a stand-in for a CLI needs: a call, its arguments, and the server behind shim.py."""

import argparse
import json
import marshal
import shlex
import socket
import sys
import threading
import traceback
from abc import abstractmethod
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from faults import ConnectionLost, Provider
from guest import Fleet
from harness.tools import Json
from programs import HERE


class Exit(Exception):
    """Ends the call, with this text on standard error."""

    def __init__(self, text: str, code: int = 1) -> None:
        self.text, self.code = text, code


@dataclass
class Call:
    words: list[str]
    folder: Path
    environment: dict[str, str]
    stdout: str = ""

    def print(self, value: object) -> None:
        self.stdout += (value if isinstance(value, str) else json.dumps(value, indent=2)) + "\n"

    def read(self, name: str) -> str:
        try:
            return (self.folder / name).read_bytes().decode()
        except OSError as why:
            raise Exit(str(why)) from why

    def variables(self, name: str | None) -> dict[str, str]:
        lines = [line.strip() for line in self.read(name).splitlines()] if name else []
        pairs = (line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
        return {key.strip(): value.strip() for key, value in pairs}


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise Exit(f"error: {message}", 2)


def parse(usage: str, words: list[str]) -> argparse.Namespace:
    """`usage` lists `positional`, `rest...`, `--switch`, `--option=`, `--required!` and `-r|--repeated+`."""
    kinds: dict[str, Json] = {"=": {}, "!": {"required": True}, "+": {"action": "append"}, ".": {"nargs": "..."}}
    parser = _Parser(add_help=False, allow_abbrev=False)
    for item in usage.split():
        plain: Json = {"action": "store_true"} if item.startswith("-") else {}
        parser.add_argument(*item.rstrip("=!+.").split("|"), **kinds.get(item[-1], plain))
    return parser.parse_args(words)


class Cli(Provider):
    program: str

    def __init__(self, fleet: Fleet, folder: Path) -> None:
        super().__init__(fleet, folder)
        shim = shlex.join([sys.executable, "-IS", str(HERE / "shim.py")])
        (folder / "bin" / self.program).write_text(f'#!/bin/sh\nexec {shim} "$@"\n')
        (folder / "bin" / self.program).chmod(0o755)
        server = socket.create_server("/run/cli.sock", family=socket.AF_UNIX)
        threading.Thread(target=self._serve, args=[server], daemon=True).start()

    @abstractmethod
    def handle(self, call: Call) -> None: ...

    def _serve(self, server: socket.socket) -> None:
        while True:
            with server.accept()[0] as client, client.makefile("rb") as stream, suppress(ConnectionError, EOFError):
                words, folder, environment = marshal.loads(stream.read())
                call = Call(words, Path(folder), environment)
                end = self._answer(call)
                self.log(f"{shlex.join(words)} -> {end.code} {end.text.splitlines()[-1:]}")
                client.sendall(marshal.dumps((end.code, call.stdout, end.text and end.text + "\n")))

    def _answer(self, call: Call) -> Exit:
        try:
            self.handle(call)
        except Exit as end:
            return end
        except ConnectionLost:
            # The message does not tell whether the service got the request.
            return Exit("Error: <no response> fetch failed")
        except Exception:  # noqa: BLE001 (the test reports it)
            self.violations.append(traceback.format_exc())
            return Exit(self.violations[-1])
        return Exit("", 0)
