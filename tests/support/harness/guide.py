"""Reads pages of the manual as a user would: it types their commands, and compares the output that they show."""

import os
import pty
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness.tools import ROOT

# `synod verify` exits with 3 for the simulator's quotes.
SIMULATED = 3
ANSWERS_MAX = 4


def page_file(page: str, name: str) -> str:
    (text,) = re.findall(rf"(?s)<!-- file: {re.escape(name)} -->\n```\w+\n(.*?)```", (ROOT / page).read_text())
    return str(text)


def examples(page: str, test: str) -> Iterator[tuple[list[str], str]]:
    """The commands of each block that names this test, and the output that the page shows before the next block."""
    parts = re.split(r"((?:<!--.*-->\n)+)```sh\n", (ROOT / page).read_text())
    for markers, part in zip(parts[1::2], parts[2::2], strict=True):
        if f"<!-- run by {test} -->" in markers:
            commands, rest = part.split("\n```\n", 1)
            shown = re.search(r"(?s)```console\n(.*?)\n```", rest)
            yield commands.splitlines(), shown[1] if shown else "…"


def shows(shown: str, output: str) -> bool:
    """`…` stands for any text."""
    return bool(re.search(".*".join(re.escape(it.strip("\n")) for it in shown.split("…")), output, re.DOTALL))


class Reader:
    """Types into a terminal, and answers each question with yes. `prelude` runs before each command."""

    def __init__(self, test: str, pages: list[str], prelude: str, log: Path, timeout_s: float) -> None:
        self.pages = {it: examples(it, test) for it in pages}
        self.environment = dict(os.environ)
        self._prelude, self._log, self._timeout_s = prelude, log, timeout_s

    def type(self, command: str) -> tuple[int, str]:
        keyboard, terminal = pty.openpty()
        # `synod app exec` would pass the answers on to its program.
        if "app exec" not in command:
            os.write(keyboard, b"y\n" * ANSWERS_MAX)
        done = subprocess.run(
            ["bash", "-uc", f"{self._prelude}\n{command}"],
            env=self.environment,
            stdin=terminal,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=self._timeout_s,
            check=False,
        )
        os.close(keyboard)
        os.close(terminal)
        with self._log.open("a") as log:
            print(f"$ {command}\n{done.stdout}exit code {done.returncode}", file=log)
        return done.returncode, done.stdout

    def run(self, command: str) -> str:
        named = re.search(r"# exits with (\d+)", command)
        expected = int(named[1]) if named else SIMULATED if command.startswith("synod verify") else 0
        code, output = self.type(command)
        assert code == expected, f"{command}: expected exit code {expected}, found {code}\n{output}"
        if command.startswith("export "):
            names = re.findall(r" ([A-Z_]+)=", command)
            self.environment |= {it: self.type(f"{command}\nprintf %s ${it}")[1] for it in names}
        return output

    def follow(self, word: str, page: str | None = None) -> str:
        """Runs the next block of the page, by default of the first one. That block must contain `word`."""
        commands, shown = next(self.pages[page or next(iter(self.pages))])
        assert word in "\n".join(commands), f"the test expects {word}, but the page goes on with {commands}"
        output = "".join(map(self.run, commands))
        assert shows(shown, output), f"the page shows\n{shown}\nbut the output is\n{output}"
        return output

    def choose_newest_data(self) -> str:
        """Runs the block that lists a waiting application's choices, and sets CHOICE to the first."""
        status = self.follow("app status")
        self.environment["CHOICE"] = re.findall(r"(?m)^  (\w{8})  on ", status)[0]
        return status

    def backups(self) -> set[str]:
        return set(re.findall(r"\S+\.backup\b", self.run("synod snapshot list")))

    def check_all_were_run(self) -> None:
        for page, rest in self.pages.items():
            assert next(rest, None) is None, f"{page} has a command that this test does not run"
