"""A KMS that decides by its contract at the finalized block, as dstack's does by default."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import network
from agent import World
from chain import Chain

URL = "https://kms.test:9100"
KEY_PATH = "/prpc/GetAppEnvEncryptPubKey?json"
IS_ALLOWED = "isAppAllowed((address,bytes32,address,bytes32,bytes32,bytes32,bytes32,string,string[]))(bool,string)"


class Kms:
    def __init__(self, chain: Chain, world: World) -> None:
        self.chain, self.world = chain, world
        self.is_down = False
        self.contract = self.deploy_contract(world.kms_key, world.kms_id)
        network.publish("kms.test")
        server = HTTPServer((network.ADDRESS, 9100), _handler(self))
        # Like a real KMS, it has a CA of its own, which no client knows.
        tls = network.server_tls(["kms.test"], Path("/run/kms-ca.pem"))
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def deploy_contract(self, key: str, kms_id: str) -> str:
        contract = self.chain.deploy("Kms")
        self.chain.send(contract, "setKmsInfo((bytes,bytes,bytes,bytes))", f"(0x{key},0x{kms_id},0x,0x)")
        self.chain.send(contract, "setOsImage(bytes32,bool)", self.world.os_image_hash, "true")
        self.chain.finalize()
        return contract

    def knows(self, app: str) -> bool:
        """The KMS has no key for an app's variables before this holds."""
        return self.chain.call("finalized", self.contract, "registeredApps(address)(bool)", app)[0] is True

    def refusal(self, app: str, compose_hash: str, device: str, tcb_status: str) -> str | None:
        zero = "00" * 32
        boot = [app, compose_hash, "11" * 20, device, zero, zero, self.world.os_image_hash, tcb_status, "[]"]
        is_allowed, reason = self.chain.call("finalized", self.contract, IS_ALLOWED, f"({','.join(boot)})")
        return None if is_allowed is True else str(reason)


def _handler(kms: Kms) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            asked = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
            if kms.is_down or self.path not in ("/prpc/GetMeta?json", "/prpc/KMS.GetMeta?json", KEY_PATH):
                return self.send_error(503 if kms.is_down else 404)
            body = json.dumps({"k256_pubkey": kms.world.kms_key, "kms_contract_address": kms.contract}).encode()
            if self.path == KEY_PATH:
                body = json.dumps({"signed_for": asked["app_id"]}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            pass

    return Handler
