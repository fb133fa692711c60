"""Stands in for Phala Cloud's service. Its source is closed, so this follows the SDK's schemas and published files."""

import json
import re
import secrets
import threading
from dataclasses import replace
from typing import Any

from guest import Config, Cvm, Fleet, Host
from harness.tools import Json
from programs import sha256

INSTANCE_TYPES = {"tdx.small": (1, 2048), "tdx.medium": (2, 4096), "tdx.large": (4, 8192)}
CAPACITY = {"max_instances": 8, "max_vcpu": 16, "max_memory": 32768, "max_disk": 640}
# The names are Phala's. The texts are ours.
INIT_SCRIPTS = {
    "docker_cleanup": "#!/bin/bash\nrm -rf /var/lib/docker/containers /var/lib/docker/volumes\n",
    "env_merge": "#!/bin/bash\n# Merges the platform's variables.\n",
}
# The API returns these for keys that are not set. They are not part of the hash.
UNSET: Json = {"default_gateway_domain": "", "key_provider_id": "", "pre_launch_script": "", "salt": None}
NO_SCRIPT = {"pre_launch_script": ""}
DEFAULTS: Json = {
    "features": ["kms", "tproxy-net"],
    "gateway_enabled": True,
    "key_provider": "kms",
    "kms_enabled": True,
    "local_key_provider_enabled": False,
    "manifest_version": "3",
    "no_instance_id": False,
    "pre_launch_script": "#!/bin/bash\njq -r '.ssh_authorized_keys[]' user_config >> ~/.ssh/authorized_keys\n",
    "public_logs": True,
    "public_sysinfo": True,
    "public_tcbinfo": True,
    "runner": "docker-compose",
    "secure_time": False,
    "storage_fs": "zfs",
    "tproxy_enabled": True,
}


class Refusal(Exception):
    """An HTTP error."""

    def __init__(self, status: int, detail: str) -> None:
        self.status, self.detail = status, detail


def node_name(host: Host) -> str:
    return f"prod{host.number}"


def _default_app_id(nonce: int) -> str:
    return sha256(f"app {nonce}")[:40]


class Cloud:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        # Keys that the service sets in every file, beyond its known rewrite.
        self.rewrite: Json = {}
        # Phala's sources disagree on what happens to a script that is not its own: "keep", "drop" or "refuse".
        self.own_init_scripts = "keep"
        self._unlisted_instances: set[Cvm] = set()
        # The states that only the service knows: `updating` and `error`.
        self._states: dict[Cvm, str] = {}
        self._provisions: dict[str, tuple[str, Host, Config]] = {}
        self._updates: dict[str, tuple[Cvm, Config]] = {}

    def fail(self, cvm: Cvm) -> None:
        """Leaves the CVM in the state `error`, which only a start ends."""
        cvm.power_off()
        self._states[cvm] = "error"

    def api(self, method: str, path: list[str], query: dict[str, str], body: Json) -> Any:
        match method, path:
            case "GET", ["cvms", "paginated"]:
                return _page([self.describe(it) for it in self._fleet.cvms], query)
            case "GET", ["teepods", "available"]:
                nodes = [self._node(it) for it in self._fleet.hosts.values() if not it.is_down]
                return {"tier": "pro", "capacity": CAPACITY, "nodes": nodes, "kms_list": [self._kms_info()]}
            case "GET", ["instance-types"]:
                items = [{"id": it, "name": it, "vcpu": n, "memory_mb": mb} for it, (n, mb) in INSTANCE_TYPES.items()]
                return {"result": [{"name": "cpu", "items": items, "total": len(items)}]}
            case "GET", ["managed-init-scripts"]:
                return {"items": [{"name": n, "script": it, "hash": sha256(it)} for n, it in INIT_SCRIPTS.items()]}
            case "GET", ["kms", "phala", "next_app_id"]:
                unused = (it for it in range(20) if _default_app_id(it) not in self._fleet.phala_apps)
                return {"app_ids": [{"app_id": _default_app_id(it), "nonce": it} for it in unused]}
            case "POST", ["cvms"] if "token" not in body:
                return self.provision(body)
            case "GET", ["cvms", cvm_id]:
                return self.describe(self.find(cvm_id))
            case "GET", ["cvms", cvm_id, "compose_file"]:
                return UNSET | json.loads(self.find(cvm_id).config.compose)
            case "POST", ["cvms", cvm_id, "compose_file", "provision"]:
                cvm = self.find(cvm_id)
                return self._approval(cvm.host, replace(cvm.config, compose=self.rewritten(body)))
            case "PATCH", ["cvms", cvm_id, "instance-id"]:
                return self._refresh_instance_id(self.find(cvm_id))
            case "GET", ["cvms", cvm_id, "attestation"]:
                instance_id = self.find(cvm_id).instance_id
                events = [{"imr": 3, "event": "instance-id", "event_payload": instance_id}]
                return {"is_online": bool(instance_id), "tcb_info": {"event_log": events} if instance_id else None}
        raise Refusal(404, "Not Found")

    def find(self, cvm_id: str) -> Cvm:
        for cvm in self._fleet.cvms:
            if cvm_id in (cvm.id, cvm.id.replace("-", ""), f"cvm_{cvm.id[:8]}", cvm.name):
                return cvm
        raise Refusal(404, "CVM not found")

    def describe(self, cvm: Cvm) -> Json:
        it = cvm.config
        instance_type = next(name for name, size in INSTANCE_TYPES.items() if size == (it.vcpus, it.memory_mb))
        sizes = {"vcpu": it.vcpus, "memory_in_gb": it.memory_mb / 1024, "disk_in_gb": it.disk_gb}
        return {
            "id": f"cvm_{cvm.id[:8]}",
            "vm_uuid": cvm.id,
            "name": cvm.name,
            "app_id": it.app,
            "instance_id": None if cvm in self._unlisted_instances else cvm.instance_id,
            "status": self._states.get(cvm, "error" if cvm.status == "exited" else cvm.status),
            "compose_hash": sha256(it.compose),
            "resource": {"instance_type": instance_type} | sizes,
            "os": {"name": it.image, "is_dev": False, "os_image_hash": self._fleet.kms.world.os_image_hash},
            "gateway": {"base_domain": cvm.host.gateway},
        }

    def provision(self, body: Json) -> Json:
        """Checks an order, and creates nothing. The answer has the hash of the rewritten file, but not the file."""
        name, host = self._free_name(body.get("name") or ""), self._host(body.get("node"))
        contract = self._fleet.kms.contract
        if body.get("kms") not in ("base", "phala") or (body.get("kms_contract") or contract).lower() != contract:
            raise Refusal(400, "No matching KMS is available")
        compose = json.loads(body["compose_file_raw"]) if "compose_file_raw" in body else body["compose_file"]
        app = (body.get("app_id") or "").lower().removeprefix("0x")
        if app and body["kms"] == "phala":
            if body.get("nonce") is None or app != _default_app_id(int(body["nonce"])):
                raise Refusal(400, "The app id does not match the nonce")
            self._fleet.phala_apps.add(app)
        config = Config(app, self.rewritten(compose, body.get("init_scripts")), {}, host.images[0], 1, 2048, 20)
        config = _resized(host, config, body)
        key, token = self.encryption_key(app) if app else None, secrets.token_hex(16)
        self._provisions[token] = name, host, config
        image = self._fleet.kms.world.os_image_hash
        return self._approval(host, config) | {"app_env_encrypt_pubkey": key, "os_image_hash": image, "token": token}

    def create(self, token: str, variables: dict[str, str]) -> Cvm:
        name, host, config = self._provisions.pop(token)
        cvm = self._fleet.order(name, host, replace(config, variables=variables))
        cvm.start()
        return cvm

    def add_instance(self, app: str, compose_hash: str | None, name: str, node: str, variables: dict[str, str]) -> Json:
        """Copies the file, the image and the sizes of another CVM."""
        host = self._host(node)
        configs = [it.config for it in self._fleet.cvms if it.config.app == app]
        configs = [it for it in configs if compose_hash in (None, sha256(it.compose), f"0x{sha256(it.compose)}")]
        if not configs:
            raise Refusal(404, "No instance of the app has this compose hash")
        config = _resized(host, replace(configs[0], variables=variables), {})
        if not self._is_listed(host, config):
            return {"prepare_only": True, "composeHash": sha256(config.compose), "deviceId": host.device}
        cvm = self._fleet.order(self._free_name(name), host, config)
        self._unlisted_instances.add(cvm)
        cvm.start()
        return self.describe(cvm)

    def patch(self, cvm: Cvm, keys: Json, body: Json, variables: dict[str, str], *, only_prepares: bool) -> Json:
        """Gives a token only for a hash that the contract does not allow yet."""
        compose = self.rewritten(NO_SCRIPT | json.loads(cvm.config.compose) | keys, body["init_scripts"])
        config = replace(cvm.config, compose=compose, variables=variables or cvm.config.variables)
        config = _resized(cvm.host, config, body)
        if config.disk_gb < cvm.config.disk_gb:
            raise Refusal(400, "Cannot shrink disk size")
        if self._is_listed(cvm.host, config):
            if not only_prepares:
                self._apply(cvm, config)
                return {"vm_uuid": cvm.id, "status": "in_progress"}
            if config == cvm.config and not variables:
                return {"prepare_only": True, "no_change": True}
            is_changed = compose != cvm.config.compose
            return {"prepare_only": True, "compose_hash": f"0x{sha256(compose)}", "compose_hash_changed": is_changed}
        token = secrets.token_urlsafe()
        self._updates[token] = cvm, config
        answer = {"prepare_only": True, "compose_hash": f"0x{sha256(compose)}", "commit_token": token}
        return self._approval(cvm.host, config) | answer

    def commit(self, cvm: Cvm, token: str, compose_hash: str | None) -> None:
        prepared, config = self._updates.pop(token, (None, cvm.config))
        if prepared is not cvm or compose_hash not in (None, sha256(config.compose), f"0x{sha256(config.compose)}"):
            raise Refusal(466, "Invalid or expired commit token")
        if not self._is_listed(cvm.host, config):
            raise Refusal(468, "Compose hash not found on-chain")
        self._apply(cvm, config)

    def start(self, cvm: Cvm) -> None:
        self._require_idle(cvm)
        self._states.pop(cvm, None)
        cvm.start()

    def delete(self, cvm: Cvm) -> None:
        cvm.power_off()
        self._fleet.cvms.remove(cvm)

    def encryption_key(self, app: str) -> str:
        if self._fleet.kms.is_down:
            raise Refusal(502, "The KMS is unavailable")
        if app not in self._fleet.phala_apps and not self._fleet.kms.knows(app):
            raise Refusal(400, "Failed to get the app's encryption key: AppNotRegistered")
        return sha256(app)

    def _apply(self, cvm: Cvm, config: Config) -> None:
        def restart() -> None:
            cvm.stop()
            cvm.start()
            del self._states[cvm]

        self._require_idle(cvm)
        cvm.config = config
        if cvm.status == "running":
            self._states[cvm] = "updating"
            threading.Thread(target=restart, daemon=True).start()

    def _require_idle(self, cvm: Cvm) -> None:
        if self._states.get(cvm) == "updating":
            raise Refusal(409, "Another operation is in progress")

    def rewritten(self, compose: Json, script_names: list[str] | None = None) -> str:
        keys = DEFAULTS | {"key_provider_id": self._fleet.kms.world.kms_id} | compose | {"name": ""}
        own = keys.get("init_script") or []
        own = [own] if isinstance(own, str) else own
        if self.own_init_scripts == "drop":
            own = [it for it in own if it in INIT_SCRIPTS.values()]
        if self.own_init_scripts == "refuse" and set(own) - set(INIT_SCRIPTS.values()):
            raise Refusal(422, f"init_script must be provided by Phala Cloud: {', '.join(INIT_SCRIPTS)}")
        if set(script_names or []) - INIT_SCRIPTS.keys():
            raise Refusal(422, "Unknown init script")
        keys["init_script"] = list(dict.fromkeys([*(INIT_SCRIPTS[it] for it in script_names or []), *own]))
        keys |= self.rewrite
        kept = {name: it for name, it in keys.items() if it is not None and (it or name not in UNSET)}
        return json.dumps(kept, sort_keys=True, separators=(",", ":"), ensure_ascii=False)

    def _is_listed(self, host: Host, config: Config) -> bool:
        """The service reads the app's lists at the newest block, so it sees neither the delay nor finality."""
        if config.app in self._fleet.phala_apps:
            return True
        lists = {"allowedComposeHashes": sha256(config.compose), "allowedDeviceIds": host.device}
        call = self._fleet.kms.chain.call
        return all(call("latest", f"0x{config.app}", f"{name}(bytes32)(bool)", it)[0] for name, it in lists.items())

    def _refresh_instance_id(self, cvm: Cvm) -> Json:
        old, new = self.describe(cvm)["instance_id"], cvm.instance_id
        if new:
            self._unlisted_instances.discard(cvm)
        status = "unchanged" if old else "updated" if new else "skipped"
        return {"identifier": cvm.id, "status": status, "old_instance_id": old, "new_instance_id": new}

    def _free_name(self, name: str) -> str:
        if not re.fullmatch(r"[A-Za-z][A-Za-z0-9-]{4,62}", name):
            raise Refusal(422, "Name must be 5-63 letters, numbers and hyphens")
        if any(it.name == name for it in self._fleet.cvms):
            raise Refusal(400, f"A CVM named {name} already exists in this workspace")
        return name

    def _host(self, name: str | None) -> Host:
        for host in self._fleet.hosts.values():
            if name in (None, node_name(host)) and not host.is_down:
                return host
        raise Refusal(400, f'Node "{name}" not found')

    def _node(self, host: Host) -> Json:
        image = {"is_dev": False, "os_image_hash": self._fleet.kms.world.os_image_hash}
        images = [{"name": it, "version": list(map(int, re.findall(r"\d+", it)))} | image for it in host.images]
        room = {"remaining_vcpu": 32.0, "remaining_memory": 65536.0, "remaining_cvm_slots": 16}
        return {"teepod_id": host.number, "name": node_name(host), "device_id": host.device, "images": images} | room

    def _kms_info(self) -> Json:
        kms = self._fleet.kms
        return {"slug": "base", "chain_id": kms.chain.id, "kms_contract_address": kms.contract}

    def _approval(self, host: Host, config: Config) -> Json:
        ids = {"app_id": config.app or None, "device_id": host.device, "compose_hash": sha256(config.compose)}
        return ids | {"kms_info": self._kms_info()}


def _resized(host: Host, old: Config, body: Json) -> Config:
    image, disk_gb = body.get("image") or old.image, body.get("disk_size") or old.disk_gb
    if image not in host.images:
        raise Refusal(400, f"OS image {image} is not available on {node_name(host)}")
    if body.get("instance_type") not in (None, *INSTANCE_TYPES):
        raise Refusal(400, f"Instance type {body['instance_type']} not found")
    if disk_gb > CAPACITY["max_disk"]:
        raise Refusal(400, "The disk size exceeds the workspace's quota")
    vcpus, memory_mb = INSTANCE_TYPES.get(body.get("instance_type", ""), (old.vcpus, old.memory_mb))
    return replace(old, image=image, vcpus=vcpus, memory_mb=memory_mb, disk_gb=disk_gb)


def _page(items: list[Json], query: dict[str, str]) -> Json:
    page, size = int(query.get("page", 1)), int(query.get("page_size", 30))
    counts = {"total": len(items), "page": page, "page_size": size, "pages": -(-len(items) // size)}
    return {"items": items[(page - 1) * size : page * size]} | counts
