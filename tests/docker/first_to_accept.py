"""A stand-in for dstack's gateway. usage: first_to_accept.py PORT ADDRESS…

Like the gateway, it connects to all copies at once, has no health checks, and keeps the first that accepts. Before any
data, it sends the client one line with every address that has accepted.
"""

import asyncio
import contextlib
import sys

CONNECT_TIMEOUT_S = 5
PORT, ADDRESSES = int(sys.argv[1]), sys.argv[2:]


async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(target):
        while data := await source.read(65536):
            target.write(data)
            await target.drain()


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    accepted: dict[str, tuple[asyncio.StreamReader, asyncio.StreamWriter]] = {}

    async def connect(address: str) -> None:
        with contextlib.suppress(OSError, asyncio.TimeoutError):
            accepted[address] = await asyncio.wait_for(asyncio.open_connection(address, PORT), CONNECT_TIMEOUT_S)

    await asyncio.gather(*map(connect, ADDRESSES))
    writer.write(" ".join(accepted).encode() + b"\n")
    for source, target in list(accepted.values())[:1]:
        await asyncio.gather(copy(reader, target), copy(source, writer))
    for it in [writer, *(target for _, target in accepted.values())]:
        it.close()


async def main() -> None:
    await (await asyncio.start_server(serve, "127.0.0.1", PORT)).serve_forever()


asyncio.run(main())
