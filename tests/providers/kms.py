"""Stands in for dstack's KMS 0.6.9, which decides by its contract at the finalized block."""

import base64
import hashlib
import json
import time
from pathlib import Path

import network
from agent import SEED, World
from chain import Chain
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from harness.tools import Json, run
from programs import FOUNDRY, sha256

URL = "https://kms.test:9100"
# The simulator's secp256k1 root for this seed.
ROOT_KEY = hashlib.sha256(b"dstack-simulator/v1\0%b\0kms-root\0\0\0\0\0" % bytes.fromhex(sha256(SEED))).hexdigest()
IS_ALLOWED = "isAppAllowed((address,bytes32,address,bytes32,bytes32,bytes32,bytes32,string,string[]))(bool,string)"


class Kms:
    def __init__(self, chain: Chain, world: World) -> None:
        self.chain, self.world = chain, world
        self.is_down = False
        # An impostor answers with the genuine key of this application.
        self.answers_for: str | None = None
        self.contract = self.deploy_contract(world.kms_key, world.kms_id)
        network.publish("kms.test")
        # Like a real KMS, it has a CA of its own, which no client knows.
        network.serve(9100, network.server_tls(["kms.test"], Path("/run/kms-ca.pem")), self._answer)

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

    def decrypt(self, app: str, request: Json) -> dict[str, str]:
        """The variables in a request to dstack-vmm, as the guest reads them."""
        envelope = json.loads(bytes.fromhex(request["sealed_env"]))
        info = f"dstack-sealed-env-v1:{envelope['root_epoch']}:{envelope['app_epoch']}".encode()
        sealed = base64.b64decode(envelope["enc"]) + base64.b64decode(envelope["ciphertext"])
        suite = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
        text = suite.decrypt(sealed, _variables_key(app), info)
        return {it["key"]: it["value"] for it in json.loads(text)["env"]}

    def _answer(self, request: network.Request) -> network.Answer:
        method = request.path.removeprefix("/prpc/").removeprefix("KMS.").removesuffix("?json")
        if self.is_down:
            return 503, "Service Unavailable"
        if method == "GetMeta":
            return 200, {"k256_pubkey": self.world.kms_key, "kms_contract_address": self.contract}
        if method != "GetSealedEnvPubKey":
            return 400, {"error": f"Service not found: {method}"}
        app = self.answers_for or json.loads(request.body)["app_id"]
        if not self.knows(app):
            return 400, {"error": "App not registered"}
        now, public = int(time.time()), _variables_key(app).public_key().public_bytes_raw()
        signature = _sign(b"dstack-sealed-env-pubkey-v1:" + bytes.fromhex(app) + bytes(8) + public + now.to_bytes(8))
        key = {"public_key": public.hex(), "root_epoch": 0, "app_epoch": 0}
        return 200, key | {"timestamp": now, "signature": signature}


def _variables_key(app: str) -> X25519PrivateKey:
    return X25519PrivateKey.from_private_bytes(bytes.fromhex(sha256(f"variables of {app}")))


def _sign(message: bytes) -> str:
    """The last byte is the recovery id, without Ethereum's offset."""
    digest = run(FOUNDRY / "cast", "keccak", f"0x{message.hex()}")
    printed = run(FOUNDRY / "cast", "wallet", "sign", "--no-hash", f"--private-key={ROOT_KEY}", digest)
    signature = bytes.fromhex(printed.removeprefix("0x"))
    return (signature[:64] + bytes([signature[64] - 27])).hex()
