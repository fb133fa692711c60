"""A dstack gateway that passes TLS through by SNI, and the TLS endpoints of the chain."""

import asyncio
import contextlib
import io
import re
import ssl
import threading
from asyncio import StreamReader, StreamWriter
from collections.abc import Callable
from pathlib import Path

import chain
import network
import registry

RPC_HOSTS = ["rpc1.test", "rpc2.test", "rpc3.test"]
RPC_PORT = 8546
LOG_PORT = 8090
BUCKET_PORT = 9000
# The ports of the nodes, of guard and of the applications.
PORTS = (8081, 6001, 9180, 5432, 7000)
CONNECT_TIMEOUT_S = 5
RPC_URLS = [f"https://{host}:{RPC_PORT}" for host in RPC_HOSTS]

Edit = Callable[[bytes], bytes]


class Gateway:
    def __init__(self, rpc_tls: ssl.SSLContext) -> None:
        self._guests: dict[tuple[str, str], set[str]] = {}
        self._logs: dict[str, Path] = {}
        # The hash of a block whose state the endpoints do not have.
        self.pruned_block: Callable[[], str] | None = None
        # Where a bucket listens without TLS. The gateway offers it on BUCKET_PORT of the RPC hosts.
        self.bucket_port = 0
        network.publish(*RPC_HOSTS)
        loop = asyncio.new_event_loop()
        loop.run_until_complete(asyncio.start_server(self._route, network.ADDRESS, 443))
        loop.run_until_complete(asyncio.start_server(self._to_chain, network.ADDRESS, RPC_PORT, ssl=rpc_tls))
        loop.run_until_complete(asyncio.start_server(self._send_log, "127.0.0.1", LOG_PORT, ssl=rpc_tls))
        loop.run_until_complete(asyncio.start_server(self._to_bucket, network.ADDRESS, BUCKET_PORT, ssl=rpc_tls))
        threading.Thread(target=loop.run_forever, daemon=True).start()

    def register(self, instance: str, app: str, domain: str, address: str) -> None:
        """The app id reaches the first of its guests that accepts a connection."""
        for name in (instance, app):
            self._guests.setdefault((name, domain), set()).add(address)
            network.publish(*(f"{name}-{port}s.{domain}" for port in PORTS))

    def publish_log(self, instance: str, domain: str, log: Path) -> None:
        """The guest agent serves a container's log, and the gateway ends TLS for it."""
        name = f"{instance}-{LOG_PORT}.{domain}"
        self._logs[name] = log
        network.publish(name)

    async def _send_log(self, reader: StreamReader, writer: StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            asked = re.match(r"(?is)GET /logs/dstack-synod-1\?text&bare&tail=(\d+) .*\nhost: (\S+)", head)
            body = b"".join(self._logs[asked[2]].read_bytes().splitlines(True)[-int(asked[1]) :]) if asked else b""
            writer.write(b"HTTP/1.1 %d \r\nContent-Length: %d\r\n\r\n%b" % (200 if asked else 404, len(body), body))
            await writer.drain()

    async def _to_chain(self, reader: StreamReader, writer: StreamWriter) -> None:
        def prune(data: bytes) -> bytes:
            if self.pruned_block and b"blockHash" in data:
                return data.replace(self.pruned_block().encode(), b"0x" + b"f" * 64)
            return data

        await relay(reader, writer, [("127.0.0.1", chain.PORT)], b"", prune)

    async def _to_bucket(self, reader: StreamReader, writer: StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            await relay(reader, writer, [("127.0.0.1", self.bucket_port)], b"")

    async def _route(self, reader: StreamReader, writer: StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            header = await reader.readexactly(5)
            hello = await reader.readexactly(int.from_bytes(header[3:]))
            name = re.fullmatch(r"([0-9a-f]{40})-(\d+)s\.(.+)", server_name(hello))
            if name and (addresses := self._guests.get((name[1], name[3]))):
                await relay(reader, writer, [(it, int(name[2])) for it in addresses], header + hello)
            elif server_name(hello) in registry.HOSTS:
                await relay(reader, writer, [(network.ADDRESS, registry.PORT)], header + hello)
            elif server_name(hello) in self._logs:
                await relay(reader, writer, [("127.0.0.1", LOG_PORT)], header + hello)


def server_name(client_hello: bytes) -> str:
    """RFC 8446, section 4.1.2, and RFC 6066, section 3."""
    rest = io.BytesIO(client_hello[38:])

    def vector(length_bytes: int) -> bytes:
        return rest.read(int.from_bytes(rest.read(length_bytes)))

    for length_bytes in (1, 2, 1):  # session id, cipher suites, compression methods
        vector(length_bytes)
    rest.read(2)
    while extension := rest.read(2):
        body = vector(2)
        if extension == b"\0\0":
            return body[5:].decode(errors="replace")
    return ""


async def _first_to_accept(targets: list[tuple[str, int]]) -> tuple[StreamReader, StreamWriter]:
    attempts = [asyncio.create_task(asyncio.open_connection(*it)) for it in targets]
    winner = None
    for attempt in asyncio.as_completed(attempts, timeout=CONNECT_TIMEOUT_S):
        with contextlib.suppress(OSError):
            winner = await attempt
            break
    for task in attempts:
        if not task.cancel() and not task.exception() and task.result() is not winner:
            task.result()[1].close()
    if winner is None:
        raise ConnectionRefusedError
    return winner


async def relay(
    reader: StreamReader, writer: StreamWriter, targets: list[tuple[str, int]], first: bytes, edit: Edit = bytes
) -> None:
    far_reader, far_writer = await _first_to_accept(targets)
    far_writer.write(first)
    both = asyncio.gather(_copy(reader, far_writer, edit), _copy(far_reader, writer, bytes))
    _RELAYS.add(both)
    await both
    _RELAYS.remove(both)


# The event loop keeps only weak references to tasks.
_RELAYS: set[object] = set()


async def _copy(reader: StreamReader, writer: StreamWriter, edit: Edit) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(edit(data))
            await writer.drain()
