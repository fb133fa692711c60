"""The random comparison with a local directory, limited to the operations that format 1 has."""

import os
import random
import stat
from pathlib import Path

from harness.guarded import Machines

NAMES = ["a", "b", "c", "d", "e", "ü\udcff \n"]
FLAGS = [0, os.O_CREAT, os.O_CREAT, os.O_CREAT | os.O_EXCL, os.O_CREAT | os.O_TRUNC, os.O_CREAT | os.O_APPEND]
OFFSETS = [0, 1, 4095, 4096, 4097, 8192, 10_000, 30_000]
STEPS_PER_RUN = 500
CLOSED = 1 << 20


def contents(path: Path) -> object:
    found = path.lstat()
    if stat.S_ISDIR(found.st_mode):
        return found.st_mode, {child.name: contents(child) for child in path.iterdir()}
    return found.st_mode, found.st_nlink, path.readlink() if path.is_symlink() else path.read_bytes()


def pick(folder: Path, chance: random.Random, existing: float) -> Path:
    """A path whose parent exists, so that most operations can succeed."""
    path = folder / chance.choice(chance.random() < existing and sorted(os.listdir(folder)) or NAMES)
    descends = not path.is_symlink() and path.is_dir() and chance.random() < 0.6
    return pick(path, chance, existing) if descends else path


def step(root: Path, files: list[int], seed: str) -> tuple[str, object]:
    choice = (chance := random.Random(seed)).choice
    one, other = pick(root, chance, 0.6), pick(root, chance, 0.3)
    file, offset, size = choice(files[-3:] or [CLOSED]), choice(OFFSETS), choice(OFFSETS[:-1])
    operations = {
        "open": (6, lambda: files.append(os.open(one, os.O_RDWR | choice(FLAGS), 0o640))),
        "close": (2, lambda: files and os.close(files.pop(0))),
        "pwrite": (4, lambda: os.pwrite(file, chance.randbytes(size), offset)),
        "write": (2, lambda: os.write(file, chance.randbytes(size))),
        "read": (4, lambda: os.pread(file, size, offset)),
        "truncate": (2, lambda: os.ftruncate(file, offset)),
        "fsync": (1, lambda: os.fsync(file)),
        "fstat": (1, lambda: (os.fstat(file).st_size, os.fstat(file).st_nlink)),
        "mkdir": (3, one.mkdir),
        "rmdir": (2, one.rmdir),
        "unlink": (3, one.unlink),
        "rename": (4, lambda: os.rename(one, other)),
        "link": (2, lambda: os.link(one, other, follow_symlinks=False)),
        "symlink": (1, lambda: one.symlink_to(choice(NAMES))),
        "chmod": (1, lambda: one.chmod(choice((0o700, 0o755)))),
        "utime": (1, lambda: os.utime(one, (size, offset)) or one.stat().st_mtime),
        "long name": (1, (one / ("x" * 256)).mkdir),
        "contents": (2, lambda: contents(one)),
    }
    [name] = chance.choices(list(operations), [weight for weight, _ in operations.values()])
    try:
        return name, operations[name][1]()
    except OSError as error:
        return name, error.strerror


def compare(machines: Machines, seed: int, steps: int) -> None:
    local, copy = machines.empty("local"), machines.mount("operations", app=6)
    for first in range(0, steps, STEPS_PER_RUN):
        ours, theirs = [], []
        for number in range(first, min(first + STEPS_PER_RUN, steps)):
            found, expected = step(copy.folder, ours, f"{seed} {number}"), step(local, theirs, f"{seed} {number}")
            assert found == expected, f"seed {seed}, step {number}: {found!r:.200} instead of {expected!r:.200}"
        for file in ours + theirs:
            os.close(file)
        copy.kill()
        copy = machines.mount("operations", "--no-wait", app=6)
        assert contents(copy.folder) == contents(local), f"seed {seed}, after step {number}"
    exported = machines.export("operations", app=6)
    assert contents(exported) == contents(local)
    assert contents(machines.mount("imported", "--import", exported, app=6).folder) == contents(local)
