"""talker.py PORT OBSERVER_HOST OBSERVER_PORT: stores each line that a client sends, and then tells it on every channel.

It never syncs. The line `all` returns everything that is stored.
"""

import os
import socket
import socketserver
import sys
from pathlib import Path

PORT, OBSERVER = int(sys.argv[1]), (sys.argv[2], int(sys.argv[3]))
FILE = os.open("lines", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
DATAGRAMS = socket.socket(type=socket.SOCK_DGRAM)


def call(line: bytes) -> None:
    with socket.create_connection(OBSERVER) as it:
        it.sendall(line)


class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        channels = {
            b"reply": lambda _: None,
            b"connection": call,
            b"datagram": lambda it: DATAGRAMS.sendto(it, OBSERVER),
            b"log": lambda it: os.write(1, it),
        }
        for line in self.rfile:
            if line == b"all\n":
                self.wfile.write(Path("lines").read_bytes())
                return
            os.write(FILE, line)
            channels[line.split()[0]](line)
            self.wfile.write(line)


class Server(socketserver.ThreadingTCPServer):
    def handle_error(self, *_: object) -> None:
        """The tests reset connections."""


Server(("", PORT), Handler).serve_forever()
