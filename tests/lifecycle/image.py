"""The applications' only files: copies of what `synod deploy` wrote, as they would be built into an image."""

import hashlib
import os
import shutil
import ssl
from pathlib import Path
from typing import Any

from deployment import FILES, Deployment
from harness.tools import request

FOLDER = Path("image").absolute()
SECRET = "the-secret-of-the-applications-variables"


class Image:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self.build()

    def build(self) -> None:
        FOLDER.mkdir(exist_ok=True)
        (FOLDER / "synod").unlink(missing_ok=True)
        self.binary = self._deployment.binary
        (FOLDER / "synod").symlink_to(self.binary)
        self.cold_starts = max(it["cold_starts"] for it in self._deployment.statuses().values())
        flags = (FILES / "guard.flags").read_text().split()
        for place, word in enumerate(flags):
            if word.startswith(f"{FILES}/") and Path(word).is_file():
                flags[place] = str(shutil.copy(word, FOLDER))
        os.environ["SYNOD_VARIABLES_SECRET"] = SECRET
        flags.append("--variables-hashes=" + hashlib.sha256(f"synod-variables-v1:{SECRET}".encode()).hexdigest())
        (FOLDER / "guard.flags").write_text(" ".join(flags))
        shutil.copy(FILES / "client-endpoints", FOLDER / "endpoints")
        for name in ("ca.pem", "api-token"):
            shutil.copy(FILES / name, FOLDER)
        self._tls = ssl.create_default_context(cafile=FOLDER / "ca.pem")
        self._tls.verify_flags |= ssl.VERIFY_X509_STRICT
        self._digests = self._read_digests()

    def hand_out(self, name: str) -> None:
        """The one way to change a file."""
        shutil.copy(FILES / name, FOLDER)
        self._digests[name] = self._read_digests()[name]

    def check_unchanged(self) -> None:
        assert self._read_digests() == self._digests, "an application was reconfigured"

    def _read_digests(self) -> dict[str, str]:
        def content(file: Path) -> bytes:
            return bytes(file.readlink()) if file.is_symlink() else file.read_bytes()

        return {it.name: hashlib.sha256(content(it)).hexdigest() for it in FOLDER.iterdir()}

    def read(self, name: str) -> str:
        return (FOLDER / name).read_text().strip()

    def synod(self, subcommand: str, *words: str) -> list[str]:
        return [str(FOLDER / "synod"), subcommand, *self.read("guard.flags").split(), *words]

    def request(self, url: str, body: object = None, **headers: str) -> Any:
        """With the API token."""
        return request(url, body, self._tls, Authorization=f"Bearer {self.read('api-token')}", **headers)
