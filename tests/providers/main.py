#!/usr/bin/env -S python3 -B
"""Rehearses `synod deploy` against stand-ins for dstack and Phala Cloud.

usage: main.py                               one journey for each provider
       main.py all | NAME...                 all tests, or those of a name or a provider, or one such as kills:phala
       main.py shell PROVIDER [COMMAND...]   a shell, or a command, in a new site
"""

import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))

import applications
import boots
import database
import disasters
import guide
import hosts
import journeys
import phala_quirks
import programs
import refusals
from harness import tools
from rehearsal import Site

BOTH = ["dstack", "phala"]
# Each test with its providers, and with the settings of its site.
TABLE: list[tuple[Callable[[Site], None], list[str], dict[str, int]]] = [
    (refusals.early_faults, BOTH, {"chain_id": 8453}),
    (boots.guest_rules, ["dstack"], {}),
    (journeys.journey, BOTH, {}),
    (journeys.oldest_guests, ["dstack"], {}),
    (journeys.one_cvm, BOTH, {}),
    (journeys.lost_requests, BOTH, {}),
    (journeys.lost_answers, BOTH, {}),
    (journeys.kills, BOTH, {}),
    (journeys.stuck_transaction, ["dstack"], {}),
    (journeys.lagging_finality, BOTH, {"lag_blocks": 16}),
    (journeys.pruned_state, ["dstack"], {"lag_blocks": 16}),
    (journeys.safe_as_owner, BOTH, {}),
    (refusals.refused_changes, BOTH, {}),
    (refusals.damaged_directory, ["dstack"], {}),
    (refusals.wrong_gateway, ["dstack"], {}),
    (refusals.given_up_nodes, ["dstack"], {}),
    (refusals.uncertain_orders, ["dstack"], {}),
    (disasters.most_disks_lost, ["dstack"], {"hosts": 6}),
    (boots.tcb_grace, ["dstack"], {}),
    (boots.departed_node, ["dstack"], {}),
    (hosts.replaced_variables, BOTH, {}),
    (hosts.added_later, BOTH, {}),
    (hosts.replayed_variables, ["dstack"], {}),
    (hosts.another_app_id, ["dstack"], {}),
    (hosts.other_inputs, ["dstack"], {}),
    (applications.application, BOTH, {}),
    (applications.application_lost_requests, BOTH, {}),
    (applications.application_lost_answers, BOTH, {}),
    (applications.application_mistakes, ["dstack"], {}),
    (applications.placement, ["dstack"], {}),
    (applications.merged_files, ["dstack"], {}),
    (applications.wrong_bucket, ["dstack"], {}),
    (applications.conflicting_files, ["dstack"], {}),
    (applications.absent_cvms, ["dstack"], {}),
    (applications.commands, ["dstack"], {}),
    (applications.team, BOTH, {}),
    (database.failovers, ["dstack"], {}),
    (guide.production_guide, ["dstack"], {"hosts": guide.SPARE_HOST}),
    (phala_quirks.harmless_rewrite, ["phala"], {}),
    (phala_quirks.harmful_rewrite, ["phala"], {}),
    (phala_quirks.platform_scripts_only, ["phala"], {}),
    (phala_quirks.error_state, ["phala"], {}),
]
TESTS = {f"{test.__name__}:{it}": (test, it, settings) for test, providers, settings in TABLE for it in providers}


def passes(name: str) -> bool:
    folder, began = Path(tempfile.mkdtemp(prefix="synod-site-")), time.monotonic()
    if tools.isolated(folder, __file__, "inside", name) == 0:
        shutil.rmtree(folder)
        print(f"ok      {name} ({time.monotonic() - began:.0f} s)", flush=True)
        return True
    for log in [*folder.glob("guests/*/node.log"), *folder.glob("calls.log"), *folder.glob("deploy.log")]:
        print(f"--- {log.relative_to(folder)}", *log.read_text().splitlines()[-8:], sep="\n")
    print(f"FAILED  {name}. Its files are in {folder}", flush=True)
    return False


def shell(provider: str, command: list[str]) -> int:
    site = Site(provider, Path.cwd())
    site.environment.pop("PRIVATE_KEY", None)
    site.write_file()
    Path("spare-host.toml").write_text(tools.toml(site.node_on(4)))
    if not command:
        print("deploy.toml is filled in. Run: synod deploy --rpc-ca rpc-ca.pem\n`exit` deletes the site.", flush=True)
    signal.signal(signal.SIGINT, lambda *_: None)
    return subprocess.call(command or ["bash", "--norc"], env=site.environment | {"PS1": f"{provider} site$ "})


def main(words: list[str]) -> int:
    match words:
        case ["inside", "shell", provider, *command]:
            return shell(provider, command)
        case ["inside", name]:
            test, provider, settings = TESTS[name]
            test(Site(provider, Path.cwd(), **settings))
            return 0
        case ["shell", "dstack" | "phala", *_]:
            programs.install()
            with tempfile.TemporaryDirectory(prefix="synod-site-") as folder:
                return tools.isolated(Path(folder), __file__, "inside", *words)
    chosen = [[it for it in TESTS if word in ("all", it, *it.split(":"))] for word in words or ["journey"]]
    if not all(chosen):
        print(__doc__, "The tests are:", *TESTS, sep="\n", file=sys.stderr)
        return 2
    programs.install()
    results = [passes(name) for names in chosen for name in names]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
