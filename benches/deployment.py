"""A cluster of `synod deploy` on the simulator, with the options of the template for real hosts."""

import contextlib
import os
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import clusters
from harness.tools import Json, run, toml


class Deployment(NamedTuple):
    # It has the clients' files.
    folder: Path
    file: Json

    def apply(self, *flags: str) -> None:
        path = self.folder.with_suffix(".toml")
        path.write_text(toml(self.file))
        run(clusters.synod_binary(), "deploy", path, *flags)

    def port(self, node: str) -> int:
        return int(self.file["port"]) + int(self.file["node"][node]["host"])

    def leader(self) -> str:
        def find() -> str:
            return next((it for it in self.file["node"] if clusters.request(self.port(it), "/status")["is_leader"]), "")

        return str(clusters.until("a leader", find))

    def pids(self) -> list[int]:
        def is_node(process: Path) -> bool:
            with contextlib.suppress(OSError):
                return (process / "cwd").resolve() == self.folder and b"\0node\0" in (process / "cmdline").read_bytes()
            return False

        return [int(it.name) for it in Path("/proc").glob("[0-9]*") if is_node(it)]


@contextlib.contextmanager
def deployed(voters: int, **options: str) -> Iterator[Deployment]:
    """It also sets SYNOD_HTTP_TOKEN."""
    with clusters.scratch("synod-") as folder:

        def template(provider: str) -> Json:
            run(clusters.synod_binary(), "deploy", "--init", provider, folder / f"{provider}.toml")
            return tomllib.loads((folder / f"{provider}.toml").read_text())

        file = template("simulator") | {"port": clusters.free_ports(20)}
        file["options"] = template("dstack")["options"] | {name.replace("_", "-"): it for name, it in options.items()}
        file["node"] = {str(it): {"host": str(it)} for it in range(1, voters + 1)}
        deployment = Deployment(folder / "deploy", file)
        try:
            deployment.apply("--yes")
            os.environ["SYNOD_HTTP_TOKEN"] = (deployment.folder / "api-token").read_text().strip()
            yield deployment
        finally:
            os.environ.pop("SYNOD_HTTP_TOKEN", None)
            deployment.apply("--stop")
