"""A browser's address through a failover, with a custom domain and with the URL that `synod deploy` prints."""

import asyncio
import contextlib
import re
import socket
import ssl
import threading
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import simulated
from gateway import relay, server_name
from harness.tools import free_ports, run
from images import INGRESS, PYTHON
from machine import eventually
from probes import fetch

DOMAIN = "shop.test"
FILE = f"""services:
  ingress:
    image: {INGRESS}
    command: [python, /ingress.py]
    init: true
    restart: unless-stopped
    ports: ["443:443"]
    environment: ["DOMAIN=${{DOMAIN}}", "TARGET_ENDPOINT=web:8000"]
    volumes:
      - ./ingress.py:/ingress.py:ro
      - certificates:/etc/letsencrypt
      - data:/evidences
      - /var/run/tappd.sock:/var/run/tappd.sock
      - /var/run/dstack.sock:/var/run/dstack.sock
  web:
    image: {PYTHON}
    init: true
    command: [sh, -c, "echo start >>/data/starts && exec python -m http.server 8000 -d /data"]
    ports: ["8000:8000"]
    volumes: ["data:/data"]
volumes:
  certificates:
  data:
"""


@contextlib.contextmanager
def _gateway(records: dict[str, str], guests: dict[str, list[str]]) -> Iterator[int]:
    """Yields the port of a stand-in for dstack's gateway. `guests` has the addresses of each app id.

    It reads the id and the port for a custom domain from a TXT record, and passes TLS through to the first of three
    guests that accepts. It has no health checks, and closes the connection if none accepts.
    """

    async def route(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, KeyError):
            header = await reader.readexactly(5)
            hello = await reader.readexactly(int.from_bytes(header[3:]))
            app, target = records[f"_dstack-app-address.{server_name(hello)}"].split(":")
            await relay(reader, writer, [(it, int(target)) for it in guests[app][:3]], header + hello)

    loop, port = asyncio.new_event_loop(), free_ports(1)
    server = loop.run_until_complete(asyncio.start_server(route, "127.0.0.1", port))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    try:
        yield port
    finally:
        loop.call_soon_threadsafe(server.close)


def _visit(port: int, name: str, tls: ssl.SSLContext | None = None) -> tuple[str, bytes | None] | None:
    """The page /starts of the site `name` on a local port, and the site's certificate."""
    with contextlib.suppress(OSError, HTTPException), contextlib.closing(HTTPConnection(name)) as client:
        client.sock, certificate = socket.create_connection(("127.0.0.1", port), 30), None
        if tls:
            client.sock = tls.wrap_socket(client.sock, server_hostname=name)
            certificate = client.sock.getpeercert(binary_form=True)
        client.request("GET", "/starts")
        return client.getresponse().read().decode().strip(), certificate
    return None


def check(folder: Path) -> None:
    with simulated.deployment(folder, PYTHON, INGRESS) as it:
        it.write({"compose.yaml": FILE, "ingress.py": Path(__file__).with_name("ingress.py").read_text()})
        it.write({".env": "DOMAIN=shop.example.com\n"})
        assert "simulated application" in it.deploy(code=1)
        it.write({".env": f"DOMAIN={DOMAIN}\n"})
        output = it.deploy()
        assert f"port 443   https://{DOMAIN}\n" in output and "can derive guard's keys" in output, output
        ((host, app, plain_port),) = re.findall(r"port 8000  http://((\w+)-8000\.localhost):(\d+)", output)
        holder, standby = it.copy_that_is("serving"), it.copy_that_is("standby")
        log = run("docker", "logs", it.container(standby), with_errors=True)
        assert f"pulling {PYTHON} (1 of 2)" in log and f"pulling {INGRESS} (2 of 2)" in log, log

        name, value = eventually("the DNS record", lambda: fetch(it.address(holder), 8000, "/record")).split()
        pem = it.docker(holder, "exec", "dstack-ingress-1", "cat", f"/etc/letsencrypt/live/{DOMAIN}/fullchain.pem")
        tls, certificate = ssl.create_default_context(cadata=pem), ssl.PEM_cert_to_DER_cert(pem)
        with _gateway({name: value}, {app: [it.address(standby), it.address(holder)]}) as port:
            eventually("the domain answers", lambda: _visit(port, DOMAIN, tls))
            assert {_visit(port, DOMAIN, tls) for _ in range(20)} == {("start", certificate)}
            assert _visit(port, "other.test", tls) is None
            assert _visit(int(plain_port), host) == ("start", None)
            it.fail_over(8000)
            seen = eventually("the domain answers again", lambda: _visit(port, DOMAIN, tls))
            assert seen == ("start\nstart", certificate)
            assert _visit(int(plain_port), host) == ("start\nstart", None)
