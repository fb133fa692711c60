"""The site's network: one bridge, a namespace for each guest, and a hosts file in place of DNS."""

import os
import ssl
from pathlib import Path

from harness.tools import run

ADDRESS = "10.0.0.1"
HOSTS = Path("/run/hosts")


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


def _ip(*commands: str) -> None:
    run("ip", "-batch", "-", stdin="\n".join(commands))
