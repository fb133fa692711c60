"""The conversion of volumes of format 1. Release 0.5.0, whose program SYNOD_RELEASED names, still writes them."""

import collections
import contextlib
import itertools
import os
import stat
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import patch

from harness import clusters, guarded, tools
from harness.clusters import Cluster
from harness.guarded import Copy, Machines
from harness.kv_client import Gateway, b64
from harness.tools import until
from held_answers import Proxy

FILL = """mkdir -p a/b; head -c 300000 /dev/urandom >a/b/random; ln a/b/random hard; ln -s a/b soft; touch empty
    truncate -s 100000 sparse; echo end >>sparse; chmod 741 a/b; chmod 400 empty; touch -d 2020-02-02 sparse"""
MIGRATING = "migrating the volume"
MISMATCH, FENCED, UNAVAILABLE, FAILED = 120, 122, 123, 125
# Each finished conversion uses up a volume.
VOLUMES = 60


def released(machines: Machines) -> Machines:
    return machines.released(os.environ["SYNOD_RELEASED"])


def contents(path: Path) -> object:
    found = path.lstat()
    if stat.S_ISDIR(found.st_mode):
        return found.st_mode, {child.name: contents(child) for child in path.iterdir() if child.name != "log"}
    if path.is_symlink():
        return path.readlink()
    return found.st_mode, found.st_uid, found.st_nlink, found.st_mtime_ns, path.read_bytes()


class Files:
    """A directory, and what it must hold."""

    def __init__(self, machines: Machines, name: str) -> None:
        self.name, self.log = name, ["first"]
        subprocess.run(["sh", "-ec", FILL], cwd=(plain := machines.empty("plain")), check=True)
        copy = machines.mount(name, "--import", plain)
        (copy.folder / "log").write_text("first\n")
        self.contents = contents(copy.folder)
        copy.kill()

    def append(self, machines: Machines) -> bool:
        """Returns whether the volume had format 1."""
        line = f"line {len(self.log)}"
        copy = machines.start(self.name, ["sh", "-c", f"echo {line} >>log"], "--no-wait").ends(0)
        self.log.append(line)
        return "format 2" not in copy.says("is replicated")

    def check(self, machines: Machines) -> None:
        copy = machines.mount(self.name, "--no-wait")
        assert (copy.folder / "log").read_text().splitlines() == self.log
        assert contents(copy.folder) == self.contents
        copy.stop()


@contextlib.contextmanager
def old_volumes(count: int) -> Iterator[tuple[Cluster, Machines, list[Files]]]:
    """Creates volumes below feature level 4, which gives them format 1, and then upgrades the cluster."""
    binary = os.environ["SYNOD_RELEASED"]
    with tools.scratch("format1-") as home:
        with (
            patch.dict(os.environ, SYNOD_MAX_FEATURE_LEVEL="3"),
            clusters.synod("--apps", 1, binary=binary, home=home) as cluster,
            guarded.machines(cluster) as machines,
        ):
            machines.launcher, machines.flags = [binary], [*machines.flags, "--replicate"]
            volumes = [Files(machines, f"old{number}") for number in range(count)]
        with clusters.synod("--apps", 1, home=home) as cluster, guarded.machines(cluster) as machines:
            upgrade = ["upgrade", "--raise", 6, "--yes", "--data-dir", machines.data / "node1"]
            until("the highest feature level", lambda: tools.run(tools.SYNOD, *upgrade) is not None)
            yield cluster, machines, volumes


def records(cluster: Cluster, machines: Machines, files: Files) -> tuple[Gateway, list[tools.Json]]:
    gateway = Gateway(machines.data / "agents/app1.sock", cluster.leader())
    prefix = f"synod/directory/{files.name}/records"
    return gateway, gateway.call("kv/range", key=b64(f"{prefix}/"), range_end=b64(f"{prefix}0")).get("kvs", [])


def an_export_or_a_refusal_leaves_the_old_format() -> None:
    with patch.dict(os.environ, SYNOD_KV_APP_QUOTA="2"), old_volumes(1) as (cluster, new, [files]):
        assert contents(new.export(files.name)) == files.contents
        new.start(files.name, ["true"], "--no-wait").ends(FAILED).says("until the volume has 7 MiB")
        assert files.append(released(new))

        gateway, (*_, older, newest) = records(cluster, new, files)
        gateway.call("kv/put", key=newest["key"], value=older["value"])
        new.start(files.name, ["true"], "--no-wait").ends(MISMATCH).says("missing or damaged")
        gateway.call("kv/put", key=newest["key"], value=newest["value"])
        assert files.append(released(new))


def an_old_standby_neither_forks_nor_damages_the_result() -> None:
    with old_volumes(1) as (_, new, [files]):
        old = released(new)
        holder = old.mount(files.name, "--no-wait")
        standby = old.start(files.name, ["sh", "-c", "echo fork | tee -a log"])
        standby.says("standby")
        migrated = new.mount(files.name, "--no-wait")
        # It exits with 123 if it looks at the counter only after the migration.
        holder.ends(FENCED, UNAVAILABLE)
        with (migrated.folder / "log").open("a") as log:
            print("migrated", file=log)
        files.log.append("migrated")
        migrated.kill()
        standby.ends(UNAVAILABLE).says("migrated to format 2")
        assert "fork" not in standby.lines
        files.check(new)


def interrupt_each_step(interrupt: Callable[[Copy], None]) -> None:
    with old_volumes(VOLUMES) as (cluster, new, volumes):
        outcomes = convert_at_each_step(cluster, new, volumes, interrupt)
    tools.say(f"Interruptions of the migration: {dict(outcomes)}")
    assert outcomes.keys() == {"before", "during", "after"}


def convert_at_each_step(
    cluster: Cluster, new: Machines, volumes: list[Files], interrupt: Callable[[Copy], None]
) -> collections.Counter[str]:
    """After each interruption, an old guard writes to the volume."""
    old, files, outcomes = released(new), None, collections.Counter()
    for step in itertools.count(1):
        # A volume that is still in format 1 is used again, with what the earlier attempts have left.
        files = files or volumes.pop()
        with contextlib.closing(Proxy(cluster.ports, step)) as proxy:
            options = ["--no-wait", "--lease", "60s"]
            copy = new.through(proxy.ports).start(files.name, ["echo", "started"], *options)
            until(
                "the step",
                lambda proxy=proxy, copy=copy: proxy.holds.is_set() or not copy.reader.is_alive(),
                every_s=0.01,
            )
            if not proxy.holds.is_set():
                copy.ends(0)
                break
            has_begun = any(MIGRATING in line for line in copy.lines)
            interrupt(copy)
            is_format_1 = files.append(old)
            proxy.released.set()
            # The next start follows at once, so an overtaken copy must have ended.
            copy.ends(0, FENCED, -9)
        outcomes["after" if not is_format_1 else "during" if has_begun else "before"] += 1
        if is_format_1 and copy.process.returncode != 0:
            files.check(old)
        else:
            files.check(new)
            assert not records(cluster, new, files)[1]
            files = None
    files.check(new)
    assert not files.append(old)
    return outcomes


def a_migration_survives_a_kill_at_each_step() -> None:
    interrupt_each_step(Copy.kill)


def a_migration_keeps_what_an_old_guard_writes_at_each_step() -> None:
    interrupt_each_step(lambda _: None)


TESTS = [
    an_export_or_a_refusal_leaves_the_old_format,
    an_old_standby_neither_forks_nor_damages_the_result,
    a_migration_survives_a_kill_at_each_step,
    a_migration_keeps_what_an_old_guard_writes_at_each_step,
]
