"""A verifier who gets one more receipt after each operation, and verifies all of them again."""

import itertools
from pathlib import Path

from deployment import FILES, Deployment
from harness.tools import until

MEMBERS = Path("members.json")
SIMULATED = 3


class Receipts:
    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self.files: list[Path] = []

    def fetch(self, *subject: str) -> None:
        deployment, file = self._deployment, Path(f"receipt-{len(self.files)}.json")
        nodes, token = itertools.cycle(deployment.nodes), f"--http-token=file:{FILES}/api-token"

        def save() -> bool:
            deployment.synod("receipt", *subject, *deployment.connection(next(nodes)), token, f"--output={file}")
            return True

        until(f"the receipt of {subject}", save)
        self.files.append(file)

    def check(self) -> None:
        synod = self._deployment.synod
        MEMBERS.write_text(synod("contract", "members", "--history", "--json"))
        for file in self.files:
            synod("verify", file, f"--policy={FILES}/receipts.toml", f"--members={MEMBERS}", code=SIMULATED)
