"""Stands in for dstack's `vmm-cli.py` and the dstack-vmm behind it, after vmm/src/ of Dstack-TEE/dstack."""

import json
import re
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import ClassVar

import kms
from cli import Call, Cli, Exit, Fault, parse
from guest import Config, Cvm, Host
from harness.tools import Json, request
from programs import sha256

SIZES = "--vcpu= --memory= --disk="
COMMANDS = {
    "lsvm": "--json",
    "lsimage": "--json",
    "info": "vm_id --json",
    "start": "vm_id",
    "stop": "vm_id -f|--force",
    "remove": "vm_id",
    "deploy": f"--name! --image! --compose! {SIZES} --env-file= --app-id= --kms-url+ --kms-encrypt-url= "
    "--gateway-url+ --stopped",
    "resize": f"vm_id {SIZES} --image=",
    "update": f"vm_id {SIZES} --image= --env-file= --kms-url+",
    "update-env": "vm_id --env-file! --kms-url+",
    "update-app-compose": "vm_id compose",
    "kms": "action pubkey...",
}
TRACEBACK = "Traceback (most recent call last):\n  ...\n"


def url(host: Host) -> str:
    return f"https://host{host.number}.test:9080"


def token(host: Host) -> str:
    return sha256(url(host))


def _refused(reason: str) -> Exit:
    return Exit(f"{TRACEBACK}Exception: API call failed: { {'error': reason} }")


def _size(text: str | None, units: dict[str, int], default: int) -> int:
    if text is None:
        return default
    match = re.fullmatch(r"(\d+)([MGT]?)B?", text.upper())
    if not match or match[2] not in units:
        raise Exit(f"error: Invalid size format: '{text}'", 2)
    return int(match[1]) * units[match[2]]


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


class Vmm(Cli):
    """With `is_outdated`, it stores a KMS key without 0x and looks it up with 0x, as in August 2026."""

    program = "vmm-cli.py"
    connection_errors: ClassVar = {
        Fault.REQUEST_LOST: f"{TRACEBACK}ConnectionRefusedError: [Errno 111] Connection refused",
        Fault.ANSWER_LOST: f"{TRACEBACK}http.client.RemoteDisconnected: Remote end closed connection without response",
    }

    def source(self) -> str:
        # The real CLI has no version number. This comparison identifies the faulty one.
        return super().source() + ("# signer_pubkey not in whitelist\n" if self.is_outdated else "")

    def node_table(self, host: Host) -> Json:
        return {"host": url(host), "credential": f"file:host{host.number}.token"}

    def handle(self, call: Call) -> None:
        if "--help" in call.words:
            lines = [f"  {name} {usage}" for name, usage in COMMANDS.items()]
            return call.print("\n".join(["usage: vmm-cli.py [--url URL] [--token TOKEN] COMMAND", *lines]))
        common = parse("--url= --token= command rest...", call.words)
        if common.command not in COMMANDS:
            raise Exit(f"error: invalid choice: '{common.command}'", 2)
        args = parse(COMMANDS[common.command], common.rest)
        getattr(Command(self, call, common), common.command.replace("-", "_"))(args)


class Command:
    """Each public method is a command. It sends the same requests as the real one, in the same order."""

    def __init__(self, cli: Vmm, call: Call, common: Namespace) -> None:
        self._cli, self._call, self._fleet = cli, call, cli.fleet
        file = Path(call.environment["HOME"], ".dstack-vmm/config.json")
        config = json.loads(file.read_text()) if file.exists() else {}
        self._url = common.url or call.environment.get("DSTACK_VMM_URL", config.get("url"))
        bearer, user, password = (
            call.environment.get(f"DSTACK_VMM_{name.upper()}", config.get(f"auth_{name.removeprefix('auth_')}"))
            for name in ("token", "auth_user", "auth_password")
        )
        if not (common.token or bearer) and bool(user) != bool(password):
            raise Exit("Error: incomplete VMM Basic auth credentials")
        # A host here takes its secret as a bearer token, or as any user's password.
        self._token = common.token or bearer or (user and password)
        self._whitelist = file.with_name("kms-whitelist.json")

    def lsvm(self, args: Namespace) -> None:
        with self._rpc("Status") as host:
            cvms = [_describe(it) for it in self._fleet.cvms if it.host is host]
        self._show(args, cvms, ["id", "app_id", "name", "status"])

    def lsimage(self, args: Namespace) -> None:
        with self._rpc("ListImages") as host:
            images = [{"name": it, "version": it.split("-")[-1], "is_dev": "-dev-" in it} for it in host.images]
        self._show(args, images, ["name", "version"])

    def info(self, args: Namespace) -> None:
        with self._rpc("GetInfo") as host:
            found = [_describe(it) for it in self._fleet.cvms if it.host is host and it.id == args.vm_id]
        if not found:
            return self._call.print(f"VM with ID {args.vm_id} not found")
        self._call.print(found[0] if args.json else f"Status:        {found[0]['status']}")

    def start(self, args: Namespace) -> None:
        with self._rpc("StartVm") as host:
            self._find(host, args).start()
        self._call.print(f"Started VM {args.vm_id}")

    def stop(self, args: Namespace) -> None:
        with self._rpc("StopVm" if args.force else "ShutdownVm") as host:
            cvm = self._find(host, args)
            if args.force:
                cvm.power_off()
            elif cvm.status == "running":
                cvm.shut_down()
            else:
                raise _refused("the guest agent does not answer")
        self._call.print(f"{'Forcefully stopped' if args.force else 'Gracefully shutting down'} VM {cvm.id}")

    def remove(self, args: Namespace) -> None:
        with self._rpc("RemoveVm") as host:
            self._fleet.cvms.remove(self._find_stopped(host, args, "removal"))
        self._call.print(f"Removed VM {args.vm_id}")

    def deploy(self, args: Namespace) -> None:
        compose, variables = self._call.read(args.compose), self._call.variables(args.env_file)
        if variables and not (args.kms_url and json.loads(compose).get("kms_enabled")):
            raise Exit(f"{TRACEBACK}Exception: --env-file requires --kms-url and kms_enabled=true")
        app = args.app_id or sha256(compose)[:40]
        self._call.print(f"App ID: {app}")
        if variables:
            self._encryption_key(app, args.kms_encrypt_url or args.kms_url[0])
        with self._rpc("CreateVm") as host:
            if not re.fullmatch(r"[\w-]+", args.name):
                raise _refused(f"Invalid name: {args.name}")
            # A host takes a second VM of the same name.
            config = self._resized(host, Config(app, compose, variables, args.image, 1, 1024, 20), args)
            cvm = self._fleet.order(args.name, host, replace(config, gateway_urls=args.gateway_url or []))
            if not args.stopped:
                cvm.start()
        self._call.print(f"Created VM with ID: {cvm.id}")

    def resize(self, args: Namespace) -> None:
        with self._rpc("ResizeVm") as host:
            cvm = self._find_stopped(host, args, "resize")
            config = self._resized(host, cvm.config, args)
            if config.disk_gb < cvm.config.disk_gb:
                raise _refused("Cannot shrink disk size")
            cvm.config = config

    def update(self, args: Namespace) -> None:
        if args.env_file:
            self.update_env(args)
        if args.vcpu or args.memory or args.disk or args.image:
            self.resize(args)
        if args.kms_url:
            with self._rpc("UpgradeApp"):
                if kms.URL not in args.kms_url:
                    self._cli.violations.append(f"a guest would look for its KMS at {args.kms_url}")
        self._call.print(f"Updated VM {args.vm_id}")

    def update_env(self, args: Namespace) -> None:
        if not args.kms_url:
            raise Exit(f"{TRACEBACK}Exception: --kms-url is required to encrypt environment variables")
        with self._rpc("GetInfo") as host:
            cvm = self._find(host, args)
        if self._encryption_key(host.claimed_app or cvm.config.app, args.kms_url[0]) != sha256(cvm.config.app):
            self._cli.violations.append(f"host {host.number} got variables that its own application can decrypt")
        compose, variables = cvm.config.compose, self._call.variables(args.env_file)
        # Other names, or another order, change the file and so its hash.
        if json.loads(compose).get("allowed_envs") != list(variables):
            compose = json.dumps(json.loads(compose) | {"allowed_envs": list(variables)}, indent=4)
        with self._rpc("UpgradeApp"):
            cvm.config = replace(cvm.config, compose=compose, variables=variables)

    def update_app_compose(self, args: Namespace) -> None:
        with self._rpc("UpgradeApp") as host:
            cvm = self._find(host, args)
            cvm.config = replace(cvm.config, compose=self._call.read(args.compose))
        self._call.print(f"App compose updated for VM {cvm.id}")

    def kms(self, args: Namespace) -> None:
        signers = self._signers()
        if args.action == "list":
            return self._call.print("\n  ".join(["Trusted signers:", *signers]) if signers else "Whitelist is empty")
        key = "".join(args.pubkey).lower().removeprefix("0x")
        if args.action not in ("add", "remove") or not re.fullmatch("[0-9a-f]{66}", key):
            raise Exit(f"{TRACEBACK}Exception: Invalid public key format: {key}")
        others = [it for it in signers if it != key]
        self._whitelist.parent.mkdir(parents=True, exist_ok=True)
        self._whitelist.write_text(json.dumps({"trusted_signers": [*others, key] if args.action == "add" else others}))
        outcomes = {
            ("add", False): f"Added {key} to",
            ("add", True): f"Public key {key} is already in",
            ("remove", False): f"Public key {key} is not in",
            ("remove", True): f"Removed {key} from",
        }
        self._call.print(f"{outcomes[args.action, key in signers]} the whitelist")

    def _signers(self) -> list[str]:
        return list(json.loads(self._whitelist.read_text())["trusted_signers"]) if self._whitelist.exists() else []

    def _encryption_key(self, app: str, kms_url: str) -> str:
        try:
            return self._ask_kms(app, kms_url)
        except Exit as end:
            raise Exit(end.text.replace("...", 'File "vmm-cli.py", in encrypt_env_payload')) from end

    def _ask_kms(self, app: str, kms_url: str) -> str:
        service = self._fleet.kms
        if kms_url.startswith("http://127.0.0.1:"):
            try:
                assert request(kms_url + kms.KEY_PATH, {"app_id": app}) == {"signed_for": app}
            except OSError as why:
                raise Exit(f"{TRACEBACK}EOFError: EOF when reading a line") from why
        elif service.is_down or kms_url.rstrip("/") != kms.URL:
            raise Exit(Vmm.connection_errors[Fault.REQUEST_LOST])
        with self._cli.request("GetAppEnvEncryptPubKey"):
            signer = f"0x{service.world.kms_key}" if service.knows(app) else "none"
        self._call.print(f"Getting encryption public key for {app} from {kms_url}")
        if signer != "none":
            self._call.print(f"Verified signature_v1 (with timestamp) from: {signer}")
            if not self._signers():
                self._cli.violations.append("secrets were encrypted with an empty whitelist, which trusts any KMS")
            if not self._signers() or (signer if self._cli.is_outdated else signer[2:]) in self._signers():
                return sha256(app)
            self._call.print(f"WARNING: Signer {signer} is not in the trusted whitelist!")
        self._call.print(f"Continue with untrusted signer {signer}? (y/N): ")
        raise Exit(f"{TRACEBACK}EOFError: EOF when reading a line")

    @contextmanager
    def _rpc(self, method: str) -> Iterator[Host]:
        hosts = self._fleet.hosts.values()
        host = next((it for it in hosts if url(it) == self._url and not it.is_down), None)
        if host is None:
            raise Exit(Vmm.connection_errors[Fault.REQUEST_LOST])
        for other in hosts:
            if other is not host and self._token == token(other):
                self._cli.violations.append(f"host {host.number} saw the credential of host {other.number}")
        with self._cli.request(method):
            if self._token != token(host):
                raise _refused("401 Unauthorized")
            yield host

    def _find(self, host: Host, args: Namespace) -> Cvm:
        for cvm in self._fleet.cvms:
            if cvm.host is host and cvm.id == args.vm_id:
                return cvm
        raise _refused("VM not found")

    def _find_stopped(self, host: Host, args: Namespace, purpose: str) -> Cvm:
        cvm = self._find(host, args)
        if cvm.status not in ("stopped", "exited"):
            raise _refused(f"vm should be stopped before {purpose}: {cvm.id}")
        return cvm

    def _resized(self, host: Host, old: Config, args: Namespace) -> Config:
        if (image := args.image or old.image) not in host.images:
            raise _refused("Failed to load VM: Failed to load image")
        return replace(
            old,
            image=image,
            vcpus=_size(args.vcpu, {"": 1}, old.vcpus),
            memory_mb=_size(args.memory, {"": 1, "M": 1, "G": 1 << 10, "T": 1 << 20}, old.memory_mb),
            disk_gb=_size(args.disk, {"": 1, "G": 1, "T": 1 << 10}, old.disk_gb),
        )

    def _show(self, args: Namespace, rows: list[Json], columns: list[str]) -> None:
        self._call.print(rows if args.json else "\n".join("  ".join(row[it] for it in columns) for row in rows))
