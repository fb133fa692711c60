"""A long-running program of an application, with its output in NAME.out and NAME.log."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

RESTART_PAUSE_S = 1


class Service:
    """It restarts after the exit codes in `restart_after`, as under Docker. Any other exit fails the test."""

    def __init__(self, name: str, command: Callable[[], list[str]], restart_after: Collection[int] = ()) -> None:
        self.name, self.restarts = name, 0
        self._command, self._restart_after = command, restart_after
        self._output, self._log = Path(f"{name}.out"), Path(f"{name}.log")
        self.start()

    def start(self) -> None:
        self._exit_code: int | None = None
        self._stopping = threading.Event()
        self._spawn()
        self._thread = threading.Thread(target=self._supervise, daemon=True)
        self._thread.start()

    def _spawn(self) -> None:
        with self._output.open("a") as output, self._log.open("a") as log:
            self._process = subprocess.Popen(
                self._command(), stdin=subprocess.DEVNULL, stdout=output, stderr=log, start_new_session=True
            )

    def _supervise(self) -> None:
        while not self._stopping.wait(0.2):
            code = self._process.poll()
            if code in self._restart_after and not self._stopping.wait(RESTART_PAUSE_S):
                self.restarts += 1
                self._spawn()
            elif code is not None:
                self._exit_code = code
                return

    def terminate(self) -> None:
        self._process.terminate()

    def kill(self) -> None:
        """With its children, like a power cut."""
        self._stopping.set()
        self._thread.join()
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def last_words(self) -> str:
        return f"{self.name}: {self._log.read_text()[-500:].strip()}"

    def check_running(self) -> None:
        assert self._exit_code is None, f"exit code {self._exit_code} of {self.last_words()}"
