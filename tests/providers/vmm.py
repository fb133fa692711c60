"""Stands in for dstack-vmm 0.6.5 and 0.6.9, after dstack/vmm/src/main_service.rs of Dstack-TEE/dstack.

Like the real one, it refuses an unknown method, and ignores an unknown field.
"""

import base64
import json
import re
import traceback
from dataclasses import replace
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import kms
import network
from faults import ConnectionLost, Fault, Provider
from guest import Config, Cvm, Fleet, Host
from harness.tools import Json
from programs import sha256

PORT = 9080
METHODS = {"Status", "ListImages", "GetInfo", "CreateVm", "UpdateVm", "StartVm", "StopVm", "ShutdownVm", "RemoveVm"}


def url(host: Host) -> str:
    return f"https://host{host.number}.test:{PORT}"


def token(host: Host) -> str:
    return sha256(url(host))


class Refusal(Exception):
    """The service's own error."""


class Vmm(Provider):
    def __init__(self, fleet: Fleet, folder: Path) -> None:
        super().__init__(fleet, folder)
        # The body of the last call of each method.
        self.requests: dict[str, Json] = {}
        names = [f"host{number}.test" for number in fleet.hosts]
        network.publish(*names)
        network.serve(PORT, network.server_tls(names, folder / "hosts-ca.pem"), self._answer)

    def node_table(self, host: Host) -> Json:
        return {"host": url(host), "credential": f"file:host{host.number}.token"}

    def _answer(self, request: network.Request) -> network.Answer:
        host = next(it for it in self.fleet.hosts.values() if url(it).endswith(request.headers["Host"]))
        if host.is_down:
            return 502, "Bad Gateway"
        # A host takes its secret as a bearer token, or as any user's password.
        scheme, _, secret = request.headers.get("Authorization", "").partition(" ")
        secret = base64.b64decode(secret).decode().partition(":")[2] if scheme == "Basic" else secret
        for other in self.fleet.hosts.values():
            if other is not host and secret == token(other):
                self.violations.append(f"host {host.number} saw the credential of host {other.number}")
        if secret != token(host):
            return 401, "Unauthorized"
        target = urlsplit(request.path)
        method = target.path.removeprefix("/prpc/")
        answer: network.Answer
        try:
            with self.request(method):
                if target.path == "/logs":
                    cvm = self._find(host, dict(parse_qsl(target.query)))
                    answer = 200, f"Boot {cvm.boots} of {cvm.name}\n{cvm.boot_error}"
                else:
                    answer = 200, self._call(host, method, json.loads(request.body or "{}"))
        except Refusal as why:
            answer = 400, {"error": str(why)}
        except ConnectionLost as why:
            # Any other loss would leave the client unable to tell whether an order has arrived.
            answer = (400, {"error": "busy"}) if why.fault is Fault.REQUEST_LOST else None
        except Exception:  # noqa: BLE001 (the test reports it)
            self.violations.append(traceback.format_exc())
            answer = None
        self.log(f"host {host.number}: {method} -> {answer if answer is None or answer[0] != 200 else 200}")
        return answer

    def _call(self, host: Host, method: str, body: Json) -> Json | None:
        # dstack's own client uses this older name.
        method = "UpdateVm" if method == "UpgradeApp" else method
        if method not in METHODS:
            raise Refusal(f"Service not found: {method}")
        self.requests[method] = body
        match method:
            case "Status":
                return {"vms": [_describe(it) for it in self.fleet.cvms if it.host is host]}
            case "ListImages":
                return {"images": [_describe_image(it) for it in host.images]}
            case "GetInfo":
                return {"found": True, "info": _describe(self._find(host, body))}
            case "CreateVm":
                return {"id": self._create(host, body).id}
        cvm = self._find(host, body)
        if method in ("UpdateVm", "RemoveVm") and cvm.status not in ("stopped", "exited"):
            raise Refusal(f"vm should be stopped first: {cvm.id}")
        match method:
            case "UpdateVm":
                config = self._configured(host, cvm.config, body)
                if config.disk_gb < cvm.config.disk_gb:
                    raise Refusal("Cannot shrink disk size")
                cvm.config = config
                return {"id": sha256(config.compose)[:40]}
            case "StartVm":
                cvm.start()
            case "StopVm":
                cvm.power_off()
            case "ShutdownVm" if cvm.status == "running":
                cvm.shut_down()
            case "ShutdownVm":
                raise Refusal("the guest agent does not answer")
            case "RemoveVm":
                self.fleet.cvms.remove(cvm)
        return None

    def _create(self, host: Host, body: Json) -> Cvm:
        """A host takes a second VM of the same name."""
        if not re.fullmatch(r"[\w-]+", body["name"]):
            raise Refusal(f"Invalid name: {body['name']}")
        empty = Config(body["app_id"], "", {}, "", 0, 0, 0, body.get("gateway_urls", []))
        cvm = self.fleet.order(body["name"], host, self._configured(host, empty, body))
        cvm.start()
        return cvm

    def _configured(self, host: Host, old: Config, body: Json) -> Config:
        image = body.get("image", old.image)
        if image not in host.images:
            raise Refusal(f'failed to load image "{image}"')
        if kms.URL not in body["kms_urls"]:
            self.violations.append(f"a guest would look for its KMS at {body['kms_urls']}")
        return replace(
            old,
            compose=body.get("compose_file") or old.compose,
            # A real guest decrypts them when it boots.
            variables=self.fleet.kms.decrypt(old.app, body),
            image=image,
            vcpus=body.get("vcpu", old.vcpus),
            memory_mb=body.get("memory", old.memory_mb),
            disk_gb=body.get("disk_size", old.disk_gb),
        )

    def _find(self, host: Host, body: Json) -> Cvm:
        for cvm in self.fleet.cvms:
            if cvm.host is host and cvm.id == body["id"]:
                return cvm
        raise Refusal("VM not found")


def _describe_image(name: str) -> Json:
    version, is_dev = name.split("-")[-1], "-dev-" in name
    return {"name": name, "version": version, "is_dev": is_dev, "sealed_env": True}


def _describe(cvm: Cvm) -> Json:
    it = cvm.config
    machine = {"vcpu": it.vcpus, "memory": it.memory_mb, "disk_size": it.disk_gb, "gateway_urls": it.gateway_urls}
    return {
        "id": cvm.id,
        "name": cvm.name,
        "status": cvm.status,
        "app_id": it.app,
        "instance_id": cvm.instance_id,
        "boot_error": cvm.boot_error,
        "configuration": {"name": cvm.name, "image": it.image, "compose_file": it.compose} | machine,
    }
