"""This build beside release 0.3.0, whose binary SYNOD_RELEASED names: mixed versions, and the migration."""

import collections
import contextlib
import itertools
import os
import stat
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness import tools
from harness.clusters import Cluster
from harness.guarded import Copy, Machines
from harness.kv_client import Gateway, b64
from harness.tools import until
from proxy import Proxy

FILL = """mkdir -p a/b; head -c 300000 /dev/urandom >a/b/random; ln a/b/random hard; ln -s a/b soft; touch empty
    truncate -s 100000 sparse; echo end >>sparse; chmod 741 a/b; chmod 400 empty; touch -d 2020-02-02 sparse"""
MIGRATING = "migrating the volume"
OTHER_FORMAT = "was not written by this version"
FENCED, FAILED = 122, 125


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

    def append(self, machines: Machines, *options: str) -> bool:
        """Returns whether this guard could open the directory."""
        line = f"line {len(self.log)}"
        copy = machines.start(self.name, ["sh", "-c", f"echo {line} >>log"], "--no-wait", *options).ends(0, FAILED)
        if copy.process.returncode == FAILED:
            copy.says(OTHER_FORMAT)
            return False
        self.log.append(line)
        return True

    def check(self, machines: Machines) -> None:
        copy = machines.mount(self.name, "--no-wait")
        assert (copy.folder / "log").read_text().splitlines() == self.log
        assert contents(copy.folder) == self.contents
        copy.stop()


def both_guards_share_a_directory_on_a_released_cluster(_: Cluster, new: Machines) -> None:
    old = released(new)
    for name, first, second in (("old", old, new), ("new", new, old)):
        files = Files(first, name)
        new.start(name, ["true"], "--no-wait", "--migrate").ends(FAILED).says("feature level 4")
        assert files.append(first) and files.append(second)
        files.check(first)
        files.check(second)


def only_the_option_locks_out_a_released_guard(_: Cluster, new: Machines) -> None:
    old = released(new)
    files = Files(old, "kept")
    assert files.append(new) and files.append(old)
    files.check(new)
    files.check(old)
    assert files.append(new, "--migrate")
    for directory in (files, Files(new, "created")):
        assert not directory.append(old)
        assert directory.append(new) and directory.append(new, "--migrate")
        directory.check(new)


def a_released_standby_neither_forks_nor_damages_the_result(_: Cluster, new: Machines) -> None:
    old = released(new)
    files, holder = Files(old, "standby"), old.mount("standby", "--no-wait")
    standby = old.start("standby", ["sh", "-c", "echo fork | tee -a log"])
    standby.says("standby")
    migrated = new.mount("standby", "--no-wait", "--migrate")
    # It exits with 125 if it looks at the counter only after the migration.
    holder.ends(FENCED, FAILED)
    with (migrated.folder / "log").open("a") as log:
        print("migrated", file=log)
    files.log.append("migrated")
    migrated.kill()
    standby.ends(FAILED).says(OTHER_FORMAT)
    assert "fork" not in standby.lines
    files.check(new)


def interrupt_each_step(cluster: Cluster, new: Machines, name: str, interrupt: Callable[[Copy, Files], bool]) -> None:
    """`interrupt` returns whether release 0.3.0 could still write."""
    old, files, outcomes = released(new), None, collections.Counter()
    gateway = Gateway(new.data / "agents/app1.sock", cluster.leader())
    for step in itertools.count(1):
        # A directory that is still in format 1 is used again, with what the earlier attempts have left.
        files = files or Files(old, f"{name}{step}")
        with contextlib.closing(Proxy(cluster.ports, step)) as proxy:
            options = ["--no-wait", "--migrate", "--lease", "60s"]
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
            is_format_1 = interrupt(copy, files)
            proxy.released.set()
            # The next start follows at once, so an overtaken copy must have ended.
            copy.ends(0, FENCED, -9)
        outcomes["after" if not is_format_1 else "during" if has_begun else "before"] += 1
        files.check(new)
        if not is_format_1 or copy.process.returncode == 0:
            records = f"synod/directory/{files.name}/records"
            assert "kvs" not in gateway.call("kv/range", key=b64(f"{records}/"), range_end=b64(f"{records}0"))
            files = None
    files.check(new)
    assert not files.append(old)
    tools.say(f"Interruptions of the migration: {dict(outcomes)}")
    assert outcomes.keys() == {"before", "during", "after"}


def a_migration_survives_a_kill_at_each_step(cluster: Cluster, new: Machines) -> None:
    def kill(copy: Copy, files: Files) -> bool:
        copy.kill()
        return files.append(released(new))

    interrupt_each_step(cluster, new, "killed", kill)


def a_migration_keeps_what_a_released_guard_writes_at_each_step(cluster: Cluster, new: Machines) -> None:
    interrupt_each_step(cluster, new, "overtaken", lambda _, files: files.append(released(new)))


OLD_CLUSTER = [both_guards_share_a_directory_on_a_released_cluster]
NEW_CLUSTER = [
    only_the_option_locks_out_a_released_guard,
    a_released_standby_neither_forks_nor_damages_the_result,
    a_migration_survives_a_kill_at_each_step,
    a_migration_keeps_what_a_released_guard_writes_at_each_step,
]
