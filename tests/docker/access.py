"""What `owner-access` lets the owner of a whole application do, and what it does not."""

import contextlib
import hashlib
import os
import pty
import subprocess
import time
from pathlib import Path

import simulated
from harness.tools import free_ports, run, running
from images import PYTHON
from machine import eventually, report
from probes import fetch
from simulated import NAME

SERVICES = """services:
  web:
    image: python:3.13-slim
    init: true
    command: [sh, -c, "echo $$LINE; python -m http.server 8001 -d /data & exec python -m http.server 8000 -d /data"]
    environment: { LINE: LINE_TEXT }
    ports: ["8000:8000"]
    volumes: ["data:/data", "./setting.txt:/etc/setting.txt"]
  job:
    image: python:3.13-slim
    entrypoint: [sh, -c, "echo job has crashed >&2; exit 3"]
    volumes: ["data:/shared"]
volumes:
  data:
"""
OTHER_KEY = "11" * 32
PEAK_MIB_MAX = 100


def deploy(it, access, line="hello"):
    settings = f"x-synod: {{ owner-access: {access}, owner-key: '{simulated.OWNER}' }}\n" if access else ""
    it.write({"setting.txt": "mine", "compose.yaml": SERVICES.replace("LINE_TEXT", line) + settings})
    return it.deploy()


def app(it, command, *words, code=0):
    return it.synod("app", command, NAME, *words, code=code, with_errors=True)


def piped(it, *words, data=b""):
    return subprocess.run(it.command("app", "exec", NAME, *words), input=data, capture_output=True, check=False)


def refuses_full(it):
    for words in (["exec", "web", "--", "true"], ["cp", "web:/data", "out"], ["cp", "compose.yaml", "web:/data"]):
        assert "owner-access: full" in app(it, *words, code=1)
    assert "owner-access: full" in it.synod("connect", NAME, "--port=8001", code=1, with_errors=True)


def levels(folder):
    """Each level refuses what it does not name, and a later one does not open the earlier logs."""
    with simulated.deployment(folder, PYTHON, copies=1) as it:
        deploy(it, None, "earlier")
        refuses_full(it)
        assert "owner-access: logs" in app(it, "logs", code=1)
        own = app(it, "logs", "--guard")
        assert "the application is up" in own and "earlier" not in own and "crashed" not in own

        printed = run("docker", "logs", it.container(it.copy_that_is("serving")), with_errors=True)
        assert "the application is up" in printed and "earlier" not in printed

        assert "the owner reads the services' logs" in deploy(it, "logs")
        refuses_full(it)
        eventually("the crashed job's log is there", lambda: "job | job has crashed" in app(it, "logs", "job"))
        assert "web | hello" in app(it, "logs") and "earlier" not in app(it, "logs")
        assert not app(it, "logs", "--tail=0") and not app(it, "logs", "--since=2100-01-01T00:00:00Z")
        other = run("env", f"SYNOD_KEY={OTHER_KEY}", *it.command("app", "logs", NAME), code=1, with_errors=True)
        assert "has not signed" in other

        output = folder / "followed.log"
        with output.open("w") as log, running(it.command("app", "logs", NAME, "-f", "-n0"), stdout=log, stderr=log):
            address = it.address(it.copy_that_is("serving"))
            eventually("a new line is shown", lambda: fetch(address, 8000, "/?x") and "GET /?x" in output.read_text())


def commands(it):
    data = os.urandom(3_000_000)
    done = piped(it, "web", "--", "sh", "-c", "cat; echo oops >&2; exit 7", data=data)
    assert (done.returncode, done.stdout == data, done.stderr) == (7, True, b"oops\n")
    done = piped(it, "job", "--", "sh", "-c", "cat >/shared/by-job; echo private; exit 4", data=b"written")
    assert (done.returncode, done.stdout, done.stderr) == (4, b"private\n", b""), done
    assert "private" not in app(it, "logs")
    assert app(it, "exec", "web", "--user=nobody", "--", "id", "-un") == "nobody"
    for service in ("web", "job"):
        own, peer = pty.openpty()
        run("stty", "-F", os.ttyname(peer), "rows", 31, "cols", 97)
        # Docker's client may set the terminal's size only after the command has started.
        sized = 'for it in $(seq 100); do stty size 2>&1 | grep -qx "31 97" && break; sleep 0.1; done'
        script = f'{sized}; stty -ixon; echo ready; read line; echo "got $line" | cat -v; stty size; exit 5'
        command = it.command("app", "exec", NAME, service, "--", "sh", "-c", script)
        with subprocess.Popen(command, stdin=peer, stdout=peer, stderr=peer) as process:
            os.close(peer)
            shown = b""
            with contextlib.suppress(OSError):
                while b"ready" not in shown:
                    shown += os.read(own, 1000)
                os.write(own, b"\x10\x11keys\r")
                while True:
                    shown += os.read(own, 1000)
        os.close(own)
        assert process.returncode == 5 and b"got ^P^Qkeys\r\n31 97" in shown, shown


def files(it):
    it.write({"photos/a b.txt": "a", "photos/inner/c.txt": "c"})
    assert not app(it, "cp", "photos", "web:/data")
    assert not app(it, "cp", "photos/inner/c.txt", "job:/shared/while-down.txt")
    assert "no protected volume" in app(it, "cp", "photos/inner/c.txt", "web:/tmp/")
    assert "is a mount" in app(it, "cp", "photos/inner/c.txt", "web:/etc/setting.txt", code=1)
    assert "/etc/setting.txt" in app(it, "exec", "web", "cat", "/proc/mounts")
    # A service's link leads to its own root, and not to guard's.
    app(it, "exec", "web", "--", "ln", "-s", "/run/synod", "/data/link")
    for service, path in (("web", "/data"), ("job", "/shared")):
        app(it, "cp", f"{service}:{path}/link/application.yaml", "stolen", code=1)
        app(it, "cp", f"{service}:{path}/photos", service)
        assert (it.folder / service / "inner/c.txt").read_text() == "c"

    with (it.folder / "large").open("wb") as large:
        large.truncate(1 << 34)
    with running(it.command("app", "cp", NAME, "large", "web:/data/photos/a b.txt")):
        eventually("the copy has begun", lambda: "partial" in app(it, "exec", "web", "--", "ls", "-A", "/data/photos"))
    eventually("its draft is gone", lambda: "partial" not in app(it, "exec", "web", "--", "ls", "-A", "/data/photos"))


def full(folder):
    """The owner runs commands, copies files and reaches a private port. The standby has all that was confirmed."""
    with simulated.deployment(folder, PYTHON) as it:
        deploy(it, "full")
        commands(it)
        files(it)
        port = free_ports(1)
        with running(it.command("connect", NAME, "--port=8001", f"--listen={port}"), stdout=subprocess.DEVNULL):
            assert eventually("the private port answers", lambda: fetch("127.0.0.1", port, "/by-job")) == "written"
            app(it, "exec", "web", "--", "sh", "-c", "echo last >/data/last")
            assert it.fail_over(8000, "/last") == "last"
            for path, text in (("/photos/a%20b.txt", "a"), ("/while-down.txt", "c")):
                assert eventually("the tunnel follows", lambda path=path: fetch("127.0.0.1", port, path)) == text


def peak_mib(it, copy):
    """The peak memory of guard and of its runner together."""
    script = "for it in $(grep -l 'guard' /proc/[0-9]*/cmdline); do grep VmHWM ${it%cmdline}status; done; true"
    lines = run("docker", "exec", it.container(copy), "sh", "-c", script).splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) >> 10


def large_copy(folder: Path):
    """A copy of 1 GiB in and out needs little more memory than a service that writes a large file itself."""
    with simulated.deployment(folder, PYTHON, copies=1) as it:
        deploy(it, "full")
        copy, block = it.copy_that_is("serving"), os.urandom(1 << 20)
        with (folder / "in").open("wb") as file:
            file.writelines(block for _ in range(1024))
        idle = peak_mib(it, copy)
        app(it, "exec", "web", "--", "dd", "if=/dev/urandom", "of=/data/own", "bs=1M", "count=256")
        usual = peak_mib(it, copy)
        report(f"guard has {idle} MiB when idle, and {usual} MiB while a service writes")
        for paths in (["in", "web:/data/large"], ["web:/data/large", "out"]):
            began, process = time.monotonic(), subprocess.Popen(it.command("app", "cp", NAME, *paths))
            _, status, usage = os.wait4(process.pid, 0)
            own, more = usage.ru_maxrss >> 10, peak_mib(it, copy) - usual
            report(f"{paths}: {time.monotonic() - began:.0f} s, {own} MiB in the command, {more} MiB more in guard")
            assert status == 0 and own < PEAK_MIB_MAX and more < PEAK_MIB_MAX
        with (folder / "in").open("rb") as sent, (folder / "out").open("rb") as received:
            assert hashlib.file_digest(sent, "sha256").digest() == hashlib.file_digest(received, "sha256").digest()
