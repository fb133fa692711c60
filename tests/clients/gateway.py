"""`gateway.py URL…` uses a cluster through etcd3gw, OpenStack's client for etcd's JSON gateway."""

import sys
from typing import Any
from urllib.parse import urlsplit

# tests/clients/etcd-clients installs the package, and the linter's environment does not have it.
import etcd3gw  # type: ignore[import-not-found]
import etcd3gw.exceptions  # type: ignore[import-not-found]

TIMEOUT_S = 30


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"expected {expected!r}, found {found!r}")


def keys(one: Any, other: Any) -> None:
    expect(other.get("gw/a"), [])
    one.put("gw/a", "1")
    expect([one.create("gw/b", b"\xff"), other.create("gw/b", "3")], [True, False])
    expect([one.replace("gw/a", "1", "2"), other.replace("gw/a", "1", "3")], [True, False])
    found = other.get_prefix("gw/", sort_order="ascend", sort_target="mod")
    expect([(kv["key"], value, kv["version"]) for value, kv in found], [(b"gw/b", b"\xff", "1"), (b"gw/a", b"2", "2")])
    expect(other.get("gw/a", revision=int(found[1][1]["create_revision"])), [b"1"])
    expect([one.delete_prefix("gw/"), other.delete("gw/a")], [True, False])


def watches(one: Any, other: Any) -> None:
    one.put("gw/watched", "old")
    revision = int(one.get("gw/watched", metadata=True)[0][1]["mod_revision"])
    events, cancel = other.watch_prefix("gw/", start_revision=revision)
    try:
        expect(next(events)["kv"]["value"], b"old")
        one.put("gw/watched", "new")
        one.delete("gw/watched")
        expect(next(events)["kv"]["value"], b"new")
        expect(next(events)["type"], "DELETE")
    finally:
        cancel()


def leases(one: Any, other: Any) -> None:
    lease = one.lease(ttl=600)
    other.put("gw/leased", "1", lease=lease)
    expect((lease.keys(), lease.refresh(), 500 < lease.ttl() <= 600), ([b"gw/leased"], 600, True))
    lease.revoke()
    expect((other.get("gw/leased"), lease.ttl(), lease.refresh()), ([], -1, -1))
    try:
        other.put("gw/leased", "1", lease=lease)
    except etcd3gw.exceptions.Etcd3Exception as error:
        expect("etcdserver: requested lease not found" in error.detail_text, True)
    else:
        raise AssertionError("a put with a revoked lease succeeded")


def locks(one: Any, other: Any) -> None:
    first, second = one.lock("gw", ttl=600), other.lock("gw", ttl=600)
    expect([first.acquire(), second.acquire(), first.is_acquired(), second.is_acquired()], [True, False, True, False])
    expect([first.refresh(), second.release(), first.release(), second.acquire()], [600, False, True, True])


def cluster(one: Any, other: Any) -> None:
    members = [member["ID"] for member in one.members()]
    expect((len(members), other.status()["leader"] in members), (len(sys.argv[1:]), True))


def main() -> None:
    urls = map(urlsplit, sys.argv[1:])
    clients = [etcd3gw.client(host=url.hostname, port=url.port, timeout=TIMEOUT_S) for url in urls]
    for client in clients:
        client.session.trust_env = False  # ignores proxy variables
    for number, check in enumerate([keys, watches, leases, locks, cluster]):
        check(clients[number % len(clients)], clients[(number + 1) % len(clients)])
        print(f"etcd3gw: {check.__name__} passed")


if __name__ == "__main__":
    main()
