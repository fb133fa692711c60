"""The site's network: one bridge, a namespace for each guest, and a hosts file in place of DNS."""

import json
import os
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness.tools import Json, run

ADDRESS = "10.0.0.1"
HOSTS = Path("/run/hosts")


@dataclass
class Request:
    path: str
    headers: Message
    body: bytes
    reply_headers: dict[str, str] = field(default_factory=dict)


# A status with text or JSON. `None` closes the connection without an answer.
Answer = tuple[int, str | Json | None] | None


def set_up() -> None:
    assert os.getpid() == 1, "a site needs namespaces of its own. Start it with main.py"
    # /etc/resolv.conf may be a link into /run, so it comes first.
    if Path("/etc/resolv.conf").exists():
        run("mount", "--bind", "/dev/null", "/etc/resolv.conf")
    run("mount", "-t", "tmpfs", "site", "/run")
    HOSTS.write_text("127.0.0.1 localhost\n")
    run("mount", "--bind", HOSTS, "/etc/hosts")
    _ip("link set lo up", "link add name site up type bridge", f"address add {ADDRESS}/24 dev site")
    # Otherwise the bridge takes the lowest address of its ports, and changes it when a guest is added.
    _ip("link set site address 02:00:00:00:00:01")


def publish(*names: str) -> None:
    with HOSTS.open("a") as hosts:
        hosts.writelines(f"{ADDRESS} {name}\n" for name in names)


def add_guest(number: int) -> tuple[str, str]:
    """Returns the namespace and the address. Guests reach each other only through a gateway."""
    name, address = f"guest{number}", f"10.0.0.{number + 1}"
    _ip(f"netns add {name}", f"link add name {name} up master site type veth peer name eth0 netns {name}")
    inside = ["link set lo up", "link set eth0 up", f"address add {address} peer {ADDRESS} dev eth0"]
    run("ip", "-netns", name, "-batch", "-", stdin="\n".join([*inside, f"route add default via {ADDRESS}"]))
    return name, address


def server_tls(hosts: list[str], root: Path) -> ssl.SSLContext:
    """Writes the root certificate to `root`."""
    root_key, leaf, key = "/run/tls-ca.key", "/run/tls.pem", "/run/tls.key"
    new = ["openssl", "req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    run(*new, "-subj", "/CN=Rehearsal", "-out", root, "-keyout", root_key)
    names = ",".join(f"DNS:{host}" for host in hosts)
    extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
    run(*new, "-subj", "/CN=Site", "-CA", root, "-CAkey", root_key, *extensions, "-out", leaf, "-keyout", key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(leaf, key)
    return context


def serve(port: int, tls: ssl.SSLContext, answer_to: Callable[[Request], Answer]) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            request = Request(self.path, self.headers, body)
            if answer := answer_to(request):
                status, value = answer
                body = (value if isinstance(value, str) else json.dumps(value)).encode()
                self.send_response(status)
                for name, text in (request.reply_headers | {"Content-Length": str(len(body))}).items():
                    self.send_header(name, text)
                # Some tests kill the client while it waits.
                with suppress(OSError):
                    self.end_headers()
                    self.wfile.write(body)

        do_GET = do_POST

        def log_message(self, format: str, *args: object) -> None:
            pass

    server = ThreadingHTTPServer((ADDRESS, port), Handler)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def _ip(*commands: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join(commands))
