"""Random file operations get the same results and errors as in a local directory, also after a crash.

The temporary directory must be on a complete file system, such as ext4. As root, the test acts as several users.
"""

import contextlib
import ctypes
import mmap
import os
import random
import socket
import stat
import struct
import time
from pathlib import Path

from harness.guarded import Machines

NAMES = ["a", "b", "c", "d", "e", "ü\udcff \n"]
FLAGS = [0, os.O_TRUNC, os.O_SYNC, *(os.O_CREAT | it for it in (0, 0, os.O_EXCL, os.O_TRUNC, os.O_APPEND))]
OFFSETS = [0, 1, 4095, 4096, 4097, 10_000, 16_384, 16_385, 40_000, 70_000]
MODES = [0o777, 0o777, 0o666, 0o750, 0o604, 0o1777, 0o2777, 0o2766, 0o4777, 0o6775]
# A user, its group, and its further groups.
USERS = [(0, 0, []), (0, 0, []), (1001, 1001, []), (1002, 1002, [1001])]
IDS = [-1, 0, 1001, 1002]
ACLS = ["system.posix_acl_access", "system.posix_acl_default"]
CAPABILITY = "security.capability"
ATTRIBUTES = ["user.a", "user.b", "trusted.a", "unknown.a", CAPABILITY]
KEEP_SIZE, PUNCH_HOLE, ZERO_RANGE = 1, 2, 16
ALLOCATIONS = [0, KEEP_SIZE, KEEP_SIZE | PUNCH_HOLE, ZERO_RANGE, KEEP_SIZE | ZERO_RANGE]
NOREPLACE, EXCHANGE = 1, 2
AT_FDCWD, AT_SYMLINK_FOLLOW = -100, 0x400
STEPS_PER_RUN = 500
CLOSED = 1 << 20
LIBC = ctypes.CDLL(None, use_errno=True)


def libc(name, *arguments):
    if getattr(LIBC, name)(*arguments) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def status(found):
    """What does not depend on the file system or the clock. Only times that a step has set are small."""
    size = None if stat.S_ISDIR(found.st_mode) else found.st_size
    # FUSE does not learn of writes to a pipe.
    modified = None if stat.S_ISFIFO(found.st_mode) else min(found.st_mtime, 1e9)
    return oct(found.st_mode), found.st_nlink, found.st_uid, found.st_gid, size, modified


def contents(path: Path) -> dict:
    found = {}
    for each in walk(path):
        mode, names = each.lstat().st_mode, sorted(os.listxattr(each, follow_symlinks=False))
        attributes = [(name, os.getxattr(each, name, follow_symlinks=False)) for name in names]
        data = each.readlink() if stat.S_ISLNK(mode) else stat.S_ISREG(mode) and hash(each.read_bytes())
        found[str(each.relative_to(path))] = status(each.lstat()), attributes, data
    return found


def walk(path):
    yield path
    if stat.S_ISDIR(path.lstat().st_mode):
        for child in sorted(path.iterdir()):
            yield from walk(child)


def details(root):
    """What only the same file system can reproduce."""
    return [(it.st_ino, it.st_atime_ns, it.st_mtime_ns, it.st_blocks) for it in map(os.lstat, walk(root))]


def pick(folder: Path, chance: random.Random, existing: float) -> Path:
    """A path whose parent exists, so that most operations can succeed."""
    path = folder / chance.choice(chance.random() < existing and sorted(os.listdir(folder)) or NAMES)
    descends = not path.is_symlink() and path.is_dir() and chance.random() < 0.6
    return pick(path, chance, existing) if descends else path


@contextlib.contextmanager
def acting_as(user, umask):
    with contextlib.ExitStack() as undo:
        undo.callback(os.umask, os.umask(umask))
        if os.geteuid() == 0:
            changes = (os.setgroups, os.getgroups()), (os.setegid, os.getegid()), (os.seteuid, 0)
            for (change, before), value in zip(changes, reversed(user), strict=True):
                change(value)
                undo.callback(change, before)
        yield


def acl(chance):
    named = chance.choice([[], [(2, 1001)], [(8, 1001)], [(2, 1002), (8, 1002)]])
    entries = sorted([(1, -1), (4, -1), (32, -1), *named, *([(16, -1)] if named else [])])
    return b"\2\0\0\0" + b"".join(struct.pack("<HHi", tag, chance.choice([7, 7, 6, 5, 0]), id) for tag, id in entries)


def read_around_holes(file):
    data, end = bytearray(os.fstat(file).st_size), 0
    with contextlib.suppress(OSError):
        while end < len(data):
            start = os.lseek(file, end, os.SEEK_DATA)
            end = os.lseek(file, start, os.SEEK_HOLE)
            data[start:end] = os.pread(file, end - start, start)
    os.lseek(file, 0, os.SEEK_SET)
    return hash(bytes(data)), os.fstat(file).st_blocks * 512 >= len(data) - data.count(0)


def write_mapped(file, mapping, offset, data):
    data = data[: max(0, min(len(mapping), mapping.size()) - offset)]
    # A local disk leaves a file its capabilities here, although they were granted to other contents.
    if data and CAPABILITY not in os.listxattr(file):
        mapping[offset : offset + len(data)] = data
    seen = os.pread(file, len(data), offset)
    mapping.flush()
    return seen


def set_times(path, accessed, modified):
    os.utime(path, (accessed, modified))
    return path.stat().st_atime, path.stat().st_mtime, time.time() - path.stat().st_ctime < 600


class Side:
    """One of the two directories, with its open files and mappings."""

    def __init__(self, root):
        self.root, self.files, self.mappings = root, [], []

    def close(self, kept=0):
        while len(self.mappings) > kept:
            file, mapping = self.mappings.pop(0)
            mapping.close()
            os.close(file)
        while len(self.files) > kept:
            os.close(self.files.pop(0))

    def open(self, path, flags, mode):
        self.files.append(os.open(path, os.O_RDWR | os.O_NONBLOCK | flags, mode))

    def map(self, file):
        if os.fstat(file).st_size:
            self.mappings.append((os.dup(file), mmap.mmap(file, 0)))

    def on_files(self, chance, path):
        choice, file = chance.choice, chance.choice(self.files[-3:] or [CLOSED])
        offset, size, mode = choice(OFFSETS), choice(OFFSETS[:-1]), choice(MODES)
        data, span = choice([chance.randbytes(size)] * 4 + [bytes(size)]), map(ctypes.c_int64, (offset, size))
        mapped, mapping = choice(self.mappings[-2:] or [(None, None)])
        by_number = b"/proc/self/fd/%d" % file
        return {
            "open": (8, lambda: self.open(path, choice(FLAGS), mode)),
            "temporary": (1, lambda: self.open(path.parent, os.O_TMPFILE, mode)),
            "name": (1, lambda: libc("linkat", AT_FDCWD, by_number, AT_FDCWD, bytes(path), AT_SYMLINK_FOLLOW)),
            "close": (2, lambda: self.close(kept=choice([2, 4]))),
            "pwrite": (4, lambda: os.pwrite(file, data, offset)),
            "write": (2, lambda: os.write(file, data)),
            "read": (4, lambda: os.pread(file, size, offset)),
            "truncate": (2, lambda: os.ftruncate(file, offset)),
            "fallocate": (3, lambda: libc("fallocate", file, choice(ALLOCATIONS), *span)),
            "holes": (2, lambda: read_around_holes(file)),
            "fsync": (1, lambda: os.fsync(file)),
            "fstat": (3, lambda: status(os.fstat(file))),
            "fchmod": (2, lambda: os.fchmod(file, mode)),
            "map": (2, lambda: self.map(file)),
            "read mapped": (3, lambda: mapping and hash(mapping[: mapping.size()])),
            "write mapped": (2, lambda: mapping and write_mapped(mapped, mapping, offset, data)),
        }

    def on_names(self, chance, one, other):
        choice, mode, name = chance.choice, chance.choice(MODES), chance.choice(ATTRIBUTES)
        value = struct.pack("<5I", 0x2000000, 1, 0, 0, 0) if name == CAPABILITY else chance.randbytes(choice([0, 30]))
        both = AT_FDCWD, bytes(one), AT_FDCWD, bytes(other)
        return {
            "mkdir": (3, lambda: one.mkdir(mode)),
            "mknod": (1, lambda: os.mknod(one, mode | choice([stat.S_IFIFO, stat.S_IFSOCK, stat.S_IFREG]))),
            "rmdir": (2, one.rmdir),
            "unlink": (3, one.unlink),
            "rename": (5, lambda: libc("renameat2", *both, choice([0, 0, NOREPLACE, EXCHANGE]))),
            "link": (2, lambda: os.link(one, other, follow_symlinks=False)),
            "symlink": (1, lambda: one.symlink_to(choice(NAMES))),
            "chmod": (2, lambda: one.chmod(mode)),
            "chown": (2, lambda: os.lchown(one, choice(IDS[1:]), choice(IDS))),
            "utime": (3, lambda: set_times(one, choice(OFFSETS), -choice(OFFSETS))),
            "setxattr": (3, lambda: os.setxattr(one, name, value, choice([0, 0, os.XATTR_CREATE, os.XATTR_REPLACE]))),
            "acl": (3, lambda: os.setxattr(one, choice(ACLS), acl(chance))),
            "getxattr": (1, lambda: os.getxattr(one, choice([name, *ACLS]))),
            "listxattr": (1, lambda: sorted(os.listxattr(one))),
            "removexattr": (2, lambda: os.removexattr(one, choice([name, name, *ACLS]))),
            "access": (2, lambda: os.access(one, choice([os.R_OK, os.W_OK, os.X_OK]), effective_ids=True)),
            "long name": (1, (one / ("x" * 256)).mkdir),
        }

    def step(self, seed):
        chance = random.Random(seed)
        one, other = pick(self.root, chance, 0.6), pick(self.root, chance, 0.3)
        operations = self.on_files(chance, one) | self.on_names(chance, one, other)
        [name] = chance.choices(list(operations), [weight for weight, _ in operations.values()])
        with acting_as(user := chance.choice(USERS), chance.choice([0, 0, 0o022, 0o077])):
            try:
                result = operations[name][1]()
            except OSError as error:
                result = error.strerror
        outcome = {"step": (name, str(one.relative_to(self.root)), user[0]), "result": result}
        # Looking refreshes the kernel's caches, which would hide stale ones.
        return outcome | (contents(self.root) if chance.random() < 0.1 else {})


def assert_same(found, expected, when):
    for key in found | expected:
        ours, theirs = found.get(key), expected.get(key)
        assert ours == theirs, f"{when} {found.get('step', '')}: {key!r} is {ours!r:.400} instead of {theirs!r:.400}"


def run_steps(folder, local, seed, numbers):
    ours, theirs = Side(folder), Side(local)
    for number in numbers:
        assert_same(ours.step(f"{seed} {number}"), theirs.step(f"{seed} {number}"), f"seed {seed}, step {number}")
    ours.close()
    theirs.close()


def check_space_and_sockets(folder):
    def free_bytes():
        return os.statvfs(folder).f_bavail * os.statvfs(folder).f_frsize

    before = free_bytes()
    with open(folder / "sparse", "wb") as file, socket.socket(socket.AF_UNIX) as server:
        file.truncate(1 << 30)
        os.posix_fallocate(file.fileno(), 1 << 20, 1 << 18)
        assert os.fstat(file.fileno()).st_blocks * 512 == 1 << 18
        assert 1 << 18 <= before - free_bytes() < 1 << 19
        assert os.lseek(file.fileno(), 0, os.SEEK_DATA) == 1 << 20
        server.bind(str(folder / "socket"))
        server.listen()
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(folder / "socket"))
    for name in "sparse", "socket":
        (folder / name).unlink()


def compare(machines: Machines, seed: int, steps: int) -> None:
    """Alternates between the two values of --commit-on."""
    local, copy = machines.empty("local"), machines.mount("operations", app=6)
    check_space_and_sockets(copy.folder)
    machines.root.chmod(0o755)
    for folder in local, copy.folder:
        folder.chmod(0o777)
    per_run, mode = min(STEPS_PER_RUN, steps // 2), "write"
    for first in range(0, steps, per_run):
        run_steps(copy.folder, local, seed, range(first, first + per_run))
        if mode == "fsync":
            os.fsync(root := os.open(copy.folder, os.O_RDONLY))
            os.close(root)
        before, mode = details(copy.folder), "fsync" if mode == "write" else "write"
        copy.kill()
        copy = machines.mount("operations", "--no-wait", "--commit-on", mode, app=6)
        assert_same(contents(copy.folder), contents(local), f"seed {seed}, crash after step {first + per_run}")
        assert details(copy.folder) == before
    exported = machines.export("operations", app=6)
    assert_same(contents(exported), contents(local), "export")
    assert_same(contents(machines.mount("imported", "--import", exported, app=6).folder), contents(local), "import")
