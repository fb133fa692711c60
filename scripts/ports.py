#!/usr/bin/env python3
"""Ports for whoever starts a cluster here. `scripts/ports.py COUNT` prints the first of so many neighbours."""

import contextlib, os, socket, sys


def free_ports(count: int) -> int:
    """The first of `count` neighbouring ports of loopback that nobody holds, neither for TCP nor for UDP."""
    # two that look at the same time begin at different places
    begin = 20081 + os.getpid() % 100 * 97
    for first in range(begin, 60000, 97):
        with contextlib.ExitStack() as held, contextlib.suppress(OSError):
            for port in range(first, first + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    held.enter_context(socket.socket(socket.AF_INET, kind)).bind(("127.0.0.1", port))
            return first
    sys.exit(f"expected {count} neighbouring free ports on loopback, found none")


if __name__ == "__main__":
    print(free_ports(int(sys.argv[1])))
