"""A route to the nodes that holds back all answers from a chosen one on. Its request has then taken effect."""

import contextlib
import socket
import threading
from collections.abc import Iterable


class Proxy:
    def __init__(self, ports: Iterable[int], held_from: int) -> None:
        self.holds, self.released = threading.Event(), threading.Event()
        self._answers_left, self._lock = held_from, threading.Lock()
        self._servers = {port: socket.create_server(("127.0.0.1", 0)) for port in ports}
        self.ports = [it.getsockname()[1] for it in self._servers.values()]
        for pair in self._servers.items():
            threading.Thread(target=self._accept, args=pair, daemon=True).start()

    def close(self) -> None:
        self.released.set()
        for server in self._servers.values():
            server.shutdown(socket.SHUT_RDWR)
            server.close()

    def _accept(self, port: int, server: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._connect, args=(server.accept()[0], port), daemon=True).start()

    def _connect(self, guard: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError), guard, socket.create_connection(("127.0.0.1", port)) as node:
            asked = threading.Event()
            for it in (guard, node):
                it.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self._carry_requests, args=(guard, node, asked), daemon=True).start()
            while data := node.recv(1 << 20):
                # TLS hides the messages, so an answer is whatever follows data from guard.
                if asked.is_set():
                    asked.clear()
                    self._count_answer()
                if self.holds.is_set():
                    self.released.wait()
                guard.sendall(data)

    def _carry_requests(self, guard: socket.socket, node: socket.socket, asked: threading.Event) -> None:
        with contextlib.suppress(OSError):
            while data := guard.recv(1 << 20):
                asked.set()
                node.sendall(data)
        with contextlib.suppress(OSError):
            node.shutdown(socket.SHUT_RDWR)

    def _count_answer(self) -> None:
        with self._lock:
            self._answers_left -= 1
            if self._answers_left == 0:
                self.holds.set()
