"""Runs as `phala`, and hands the call to the site. It imports little, so that it starts fast."""

import _socket
import marshal
import os
import sys

site = _socket.socket(_socket.AF_UNIX)
site.connect("/run/cli.sock")
site.sendall(marshal.dumps((sys.argv[1:], os.getcwd(), dict(os.environ))))
site.shutdown(_socket.SHUT_WR)
code, stdout, stderr = marshal.loads(b"".join(iter(lambda: site.recv(1 << 16), b"")))
sys.stdout.write(stdout)
sys.stderr.write(stderr)
sys.exit(code)
