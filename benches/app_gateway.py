"""etcd's JSON gateway in the namespace of an application of `synod up --apps`."""

import http.client
import json
import socket
import ssl
import tempfile
import urllib.request
from pathlib import Path
from typing import Any


class Gateway:
    def __init__(self, agent: Path, port: int) -> None:
        self.port = port
        connection = http.client.HTTPConnection("localhost")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(str(agent))
        request = json.dumps({"subject": "test", "usage_client_auth": True})
        connection.request("POST", "/GetTlsKey", request, {"Content-Type": "application/json"})
        issued = json.load(connection.getresponse())
        connection.close()
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname = False
        self.tls.verify_mode = ssl.CERT_NONE
        with tempfile.NamedTemporaryFile("w") as file:
            print(issued["key"], *issued["certificate_chain"], sep="\n", file=file, flush=True)
            self.tls.load_cert_chain(file.name)

    def call(self, path: str, **body: object) -> Any:
        url = f"https://127.0.0.1:{self.port}/v3/{path}"
        with urllib.request.urlopen(url, json.dumps(body).encode(), 30, context=self.tls) as response:
            return json.load(response)
