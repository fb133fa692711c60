"""A stand-in for dstack-ingress. It signs its certificate itself, and writes its DNS record to a file.

Like the real one, it asks the guest agent for the app id, keeps a certificate that it finds in /etc/letsencrypt, and
only then listens.
"""

import asyncio
import contextlib
import json
import os
import socket
import ssl
import subprocess
from pathlib import Path

DOMAIN, PORT = os.environ["DOMAIN"], 443
ARCHIVE, LIVE = (Path("/etc/letsencrypt", it, DOMAIN) for it in ("archive", "live"))


def app_id(path: str, method: str) -> str:
    with socket.socket(socket.AF_UNIX) as agent:
        agent.connect(path)
        agent.sendall(f"GET {method} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        return str(json.loads(agent.makefile("rb").read().partition(b"\r\n\r\n")[2])["app_id"])


def issue() -> None:
    """Certbot keeps the files in `archive`, and links to them from `live`."""
    for folder in (ARCHIVE, LIVE):
        folder.mkdir(parents=True, exist_ok=True)
    request = "openssl req -config /dev/null -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    request += f" -subj /CN={DOMAIN} -addext subjectAltName=DNS:{DOMAIN} -keyout privkey.pem -out fullchain.pem"
    subprocess.run(request.split(), cwd=ARCHIVE, check=True)
    for name in ("privkey.pem", "fullchain.pem"):
        (LIVE / name).symlink_to(f"../../archive/{DOMAIN}/{name}")


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Passes on one request without a body."""
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
        head = await reader.readuntil(b"\r\n\r\n")
        answer, target = await asyncio.open_connection(*os.environ["TARGET_ENDPOINT"].split(":"))
        with contextlib.closing(target):
            target.write(head)
            writer.write(await answer.read())
            await writer.drain()


async def main() -> None:
    (app,) = {app_id("/var/run/dstack.sock", "/Info"), app_id("/var/run/tappd.sock", "/prpc/Tappd.Info")}
    Path("/evidences/record").write_text(f"_dstack-app-address.{DOMAIN} {app}:{PORT}")
    if not (LIVE / "fullchain.pem").exists():
        issue()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(LIVE / "fullchain.pem", LIVE / "privkey.pem")
    await (await asyncio.start_server(serve, port=PORT, ssl=tls)).serve_forever()


asyncio.run(main())
