"""Unpacks the site's files at the first start, as WordPress does, and then runs the web server."""

import io
import os
import random
import socket
import subprocess
import tarfile
import time
from pathlib import Path

FILES = 3000


def first_start() -> None:
    rng = random.Random(1)
    with tarfile.open("/tmp/files.tar", "w") as archive:
        for number in range(FILES):
            entry = tarfile.TarInfo(f"files/{number % 150}/{number}.php")
            entry.size = round(rng.expovariate(1 / 5000))
            archive.addfile(entry, io.BytesIO(rng.randbytes(entry.size)))
    while socket.socket().connect_ex(("db", 5432)):
        time.sleep(0.1)
    Path("/tmp/began").write_text(str(time.time()))
    subprocess.run(["tar", "-x", "-f", "/tmp/files.tar", "-C", "/data"], check=True)
    Path("/data/sessions").mkdir()


if not Path("/data/sessions").exists():
    first_start()
options = ["--chdir=/site", "--bind=0.0.0.0:8000", "--workers=2", "--threads=32", "--keep-alive=60"]
os.execvp("gunicorn", ["gunicorn", *options, "pages:serve"])
