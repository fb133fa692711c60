"""Stands in for Phala Cloud's CLI 1.4.1, after cli/src/commands/ of Phala-Network/phala-cloud."""

import json
import re
from argparse import Namespace
from pathlib import Path
from urllib.parse import parse_qsl

from cli import Call, Cli, Exit, parse
from guest import Fleet, Host
from harness.tools import Json
from phala_cloud import Cloud, Refusal, node_name

API_KEY = "phak_rehearsal"
DEPLOY = (
    "--cvm-id= -n|--name= -c|--compose= -t|--instance-type= --disk-size= --image= -e|--env= --kms= --kms-contract= "
    "--custom-app-id= --nonce= --no-dev-os --prepare-only --commit --token= --compose-hash= --transaction-hash= --json "
    "--app-compose= --node= --init-script+ --no-pre-launch-script"
)
CREATE_ONLY = "name node custom_app_id nonce kms kms_contract app_compose"


def _forbid(args: Namespace, names: str, reason: str) -> None:
    if flags := ["--" + it.replace("_", "-") for it in names.split() if getattr(args, it)]:
        raise Exit(f"{', '.join(flags)} {reason}")


def _variables(call: Call, name: str | None) -> dict[str, str]:
    """`phala deploy` removes quotes and comments."""

    def unquoted(text: str) -> str:
        quoted = re.fullmatch(r"""(['"`])(.*)\1""", text)
        return quoted[2] if quoted else text.partition("#")[0].strip()

    return {key: unquoted(value) for key, value in call.variables(name).items()}


def _machine(args: Namespace) -> Json:
    disk = re.fullmatch(r"(\d+)(GB?)?", args.disk_size or "0")
    if not disk:
        raise Exit(f"Invalid disk size format '{args.disk_size}'")
    sizes = {"instance_type": args.instance_type, "disk_size": int(disk[1])}
    return sizes | {"image": args.image, "init_scripts": args.init_script}


class Phala(Cli):
    program = "phala"
    version = "1.4.1"

    def __init__(self, fleet: Fleet, folder: Path) -> None:
        super().__init__(fleet, folder)
        self.cloud = Cloud(fleet)

    def node_table(self, host: Host) -> Json:
        return {"host": node_name(host)}

    def handle(self, call: Call) -> None:
        if call.words == ["--version"]:
            return call.print(f"v{self.version}+20466ab")
        if "PRIVATE_KEY" in call.environment:
            self.violations.append("phala got a key, with which it sends transactions of its own")
        if call.environment.get("PHALA_CLOUD_API_KEY") != API_KEY:
            raise Exit('Error: Not authenticated. Run "phala login" first.')
        try:
            self._dispatch(call)
        except Refusal as why:
            raise Exit(f"Message: {why.detail}\nHTTP: {why.status}") from why

    def _dispatch(self, call: Call) -> None:
        match call.words:
            case ["api", *rest]:
                return self._api(call, parse("endpoint -X|--method= -H|--header+ -d|--data= --input=", rest))
            case ["deploy", *rest]:
                args = parse(DEPLOY, rest)
                result = self._update(call, args) if args.cvm_id else self._create(call, args)
            case ["logs", *rest]:
                cvm = self.cloud.find(parse("--serial --cvm-id! -n|--tail=", rest).cvm_id)
                return call.print(f"Boot {cvm.boots} of {cvm.name}\n{cvm.boot_error}")
            case ["instances", "add", *rest]:
                args = parse("--app-id! --name! --node! --compose-hash= -e|--env-file= --json", rest)
                result = self._add_instance(call, args)
            case ["cvms", "start" | "stop" | "delete" as verb, *rest]:
                args = parse("cvm_id --json" + " -f|--force" * (verb == "delete"), rest)
                result = self._manage(verb, args)
            case _:
                raise Exit(f"Unknown command: {' '.join(call.words[:2])}")
        call.print({"success": True} | result if args.json else "Done.")

    def _api(self, call: Call, args: Namespace) -> None:
        method, (path, _, query) = args.method or "GET", args.endpoint.strip("/").partition("?")
        body = call.read(args.input) if args.input else args.data
        if body and method == "GET":
            raise Exit("Error: GET does not support a request body.")
        try:
            with self.request(f"{method} /" + re.sub(r"^cvms/[^/]+/", "cvms/ID/", path)):
                answer = self.cloud.api(method, path.split("/"), dict(parse_qsl(query)), json.loads(body or "{}"))
        except Refusal as why:
            call.print({"detail": why.detail})
            raise Exit("") from why
        call.print(answer)

    def _create(self, call: Call, args: Namespace) -> Json:
        if not args.app_compose:
            raise Exit("The stand-in creates a CVM only with --app-compose.")
        _forbid(args, "compose no_pre_launch_script", "cannot be used with --app-compose")
        body = _machine(args) | {
            "name": args.name,
            "node": args.node,
            "compose_file_raw": call.read(args.app_compose),
            "kms": args.kms or "phala",
            "kms_contract": args.kms_contract,
            "app_id": args.custom_app_id,
            "nonce": args.nonce,
        }
        variables = _variables(call, args.env)
        call.print(f"Provisioning CVM {args.name}...")
        with self.request("POST /cvms to prepare"):
            provision = self.cloud.provision(body)
        if not provision["app_id"]:
            raise Exit("When using on-chain KMS, --private-key must be provided")
        with self.request("POST /cvms"):
            cvm = self.cloud.create(provision["token"], variables)
        return {"vm_uuid": cvm.id, "name": cvm.name, "app_id": cvm.config.app}

    def _update(self, call: Call, args: Namespace) -> Json:
        _forbid(args, CREATE_ONLY, "cannot be changed on an existing CVM")
        cvm = self.cloud.find(args.cvm_id)
        if args.commit:
            with self.request("POST /cvms/ID/commit-update"):
                self.cloud.commit(cvm, args.token, args.compose_hash)
            return {"vm_uuid": cvm.id, "status": "in_progress"}
        if not args.compose:
            raise Exit("Docker Compose file is required.")
        keys: Json = {"docker_compose_file": call.read(args.compose)}
        if args.no_pre_launch_script:
            keys["pre_launch_script"] = ""
        if variables := _variables(call, args.env):
            self.cloud.encryption_key(cvm.config.app)
            keys["allowed_envs"] = list(variables)
        with self.request("PATCH /cvms/ID"):
            result = self.cloud.patch(cvm, keys, _machine(args), variables, only_prepares=args.prepare_only)
        if "commit_token" in result and not args.prepare_only:
            raise Exit("Private key is required for contract DstackApp")
        return result

    def _add_instance(self, call: Call, args: Namespace) -> Json:
        app = args.app_id.lower().removeprefix("app_").removeprefix("0x")
        # Unlike `deploy`, this command keeps quotes and comments.
        if variables := call.variables(args.env_file):
            self.cloud.encryption_key(app)
        with self.request("POST /apps/ID/instances"):
            return self.cloud.add_instance(app, args.compose_hash, args.name, args.node, variables)

    def _manage(self, verb: str, args: Namespace) -> Json:
        cvm = self.cloud.find(args.cvm_id)
        if verb == "delete" and not args.force:
            raise Exit("The deletion was not confirmed.")
        with self.request("DELETE /cvms/ID" if verb == "delete" else f"POST /cvms/ID/{verb}"):
            if verb == "start":
                self.cloud.start(cvm)
            elif verb == "stop":
                cvm.shut_down()
            else:
                self.cloud.delete(cvm)
        return self.cloud.describe(cvm)
