#!/usr/bin/env python3
"""Measures how long Synod and etcd stay writable under the same seeded schedules of overlapping faults.

It needs root, iproute2, iptables, and etcd on the PATH. SYNOD_BINARY names the node, and LINEARIZABLE a build of
tests/model/linearizable.rs. Without them it builds both. It fails if a history is not linearizable, if an acknowledged
write is missing, or if a node does not serve again after the last fault.
"""

import argparse
import contextlib
import itertools
import json
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import clusters
import fault_client
import fault_schedule
import providers
from clusters import say
from fault_schedule import Fault
from harness.tools import new_seed

STORES = ("Synod", "etcd")
SECONDS = 120
SECONDS_MIN = 20
# A longer time between two acknowledged puts is a pause. One node alone gets a put at least every 0.4 s.
PAUSE_S = 0.5
# A pause is listed with the faults that ended at most this long before it.
CONTEXT_S = 5
# Everything in these namespaces ends with this process.
ISOLATED = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]


class Outcome(NamedTuple):
    pauses: list[tuple[float, float]]
    puts: int
    notes: list[tuple[float, str]]
    failures: list[str]

    def paused_s(self, start: float, end: float) -> float:
        return sum(max(0, min(end, until) - max(start, since)) for since, until in self.pauses)


class Trial(NamedTuple):
    members: int
    seed: int
    seconds: float
    faults: list[Fault]
    outcomes: dict[str, Outcome]

    def writable_s(self, store: str) -> float:
        return self.seconds - self.outcomes[store].paused_s(0, self.seconds)


def outcome_of(folder: Path, seconds: float) -> Outcome:
    result = json.loads((folder / "result.json").read_text())
    puts = sorted(call["outcome"]["returned"] / 1e6 for call in fault_client.acknowledged_puts(result["history"]))
    gaps = itertools.pairwise([0, *(at for at in puts if at < seconds), seconds])
    failures = []
    if (verdict := fault_client.verdict(result["history"])) != "linearizable":
        failures.append(f"the checker's verdict on the history is `{verdict}`")
    for node, missing in enumerate(result["missing"], 1):
        if missing is None:
            failures.append(f"node {node} did not serve again, so its keys were not checked")
        elif missing:
            failures.append(f"node {node} lacks {missing} acknowledged keys")
    return Outcome([gap for gap in gaps if gap[1] - gap[0] > PAUSE_S], len(puts), result["notes"], failures)


def run_side_by_side(job: dict[str, object], folder: Path) -> None:
    """Sets up both stores, and then starts their schedules at the same moment."""
    command = [*ISOLATED, sys.executable, str(Path(__file__).with_name("fault_stores.py"))]
    with contextlib.ExitStack() as stack:
        workers = []
        for store in STORES:
            (folder / store).mkdir(parents=True)
            worker = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            stack.callback(worker.kill)
            assert worker.stdin
            worker.stdin.write(json.dumps({**job, "store": store, "folder": str(folder / store)}).encode() + b"\n")
            worker.stdin.flush()
            workers.append(worker)
        if not all(worker.stdout and worker.stdout.readline() for worker in workers):
            sys.exit("A cluster did not start. Pass --keep DIR to see its logs.")
        for worker in workers:
            assert worker.stdin
            worker.stdin.write(b"\n")
            worker.stdin.flush()
        if any(worker.wait() for worker in workers):
            sys.exit("A run did not finish. Pass --keep DIR to see its logs.")


def run(members: int, seed: int, args: argparse.Namespace, programs: dict[str, str]) -> Trial:
    seconds = max(SECONDS_MIN, SECONDS * args.scale / 100)
    faults = fault_schedule.schedule(seed, members, seconds)
    if args.stale_disks_and_rpc_outages:
        faults = fault_schedule.with_stale_disks_and_rpc_outages(faults, seed, members, seconds)
    with tempfile.TemporaryDirectory(prefix="synod-faults-") as scratch:
        folder = Path(args.keep or scratch).resolve() / f"{members}-{seed}"
        run_side_by_side({"members": members, "seconds": seconds, "faults": faults, **programs}, folder)
        return Trial(members, seed, seconds, faults, {store: outcome_of(folder / store, seconds) for store in STORES})


def row(seed: object, trials: list[Trial]) -> str:
    seconds = sum(trial.seconds for trial in trials)
    overlap = sum(fault_schedule.overlap_s(trial.faults, trial.seconds) for trial in trials)
    quorum = sum(fault_schedule.quorum_s(trial.faults, trial.members, 0, trial.seconds) for trial in trials)
    ours, theirs = (sum(trial.writable_s(store) for trial in trials) for store in STORES)
    shares = " | ".join(f"{100 * part / seconds:.1f} %" for part in (overlap, quorum, ours, theirs))
    ratio = f"{100 * ours / theirs:.1f} %" if theirs else "–"
    puts = " / ".join(f"{sum(trial.outcomes[store].puts for trial in trials):,}" for store in STORES)
    faults = sum(len(trial.faults) for trial in trials)
    return f"| {trials[0].members} | {seed} | {faults} | {shares} | {ratio} | {puts} |"


def say_pauses(trial: Trial) -> None:
    say(f"\n## Pauses with {trial.members} members, seed {trial.seed}\n")
    say("| store | from | for | with a quorum | other store writable | faults |\n|---|---|---|---|---|---|")
    for store, other in itertools.permutations(STORES):
        outcome = trial.outcomes[store]
        for start, end in outcome.pauses:
            quorum_s = fault_schedule.quorum_s(trial.faults, trial.members, start, end)
            other_s = max(0, end - start - trial.outcomes[other].paused_s(start, end))
            around = [str(fault) for fault in trial.faults if fault.start < end and fault.end > start - CONTEXT_S]
            around += [f"{note} ({at:.1f})" for at, note in outcome.notes if start - CONTEXT_S < at < end]
            times = " | ".join(f"{seconds:.1f} s" for seconds in (start, end - start, quorum_s, other_s))
            say(f"| {store} | {times} | {', '.join(around)} |")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, nargs="+", choices=(3, 4, 5), default=[3, 4, 5])
    parser.add_argument("--seeds", type=int, nargs="+", metavar="SEED", help="default: five new ones")
    parser.add_argument("--stale-disks-and-rpc-outages", action="store_true", help="add these faults, for Synod only")
    parser.add_argument("--jobs", type=int, default=1, help="schedules that run side by side (default: 1)")
    parser.add_argument("--keep", metavar="DIR", help="keep the logs, disks and histories in this new directory")
    parser.add_argument("--scale", type=float, default=100, help="percent of the schedules and of their length")
    args = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("Network namespaces need root. Run it with sudo.")
    if args.keep and Path(args.keep).exists():
        parser.error(f"{args.keep} exists. Pass a new directory to --keep.")
    args.seeds = args.seeds or [new_seed() for _ in range(5)]
    return args


def main() -> None:
    args = arguments()
    programs = {"binary": clusters.synod_binary(), "anvil": providers.find_anvil()}
    if not fault_client.checker_finds_lost_write():
        sys.exit("The checker accepts a lost write. Set LINEARIZABLE to a build of tests/model/linearizable.rs.")
    jobs = list(itertools.product(sorted(set(args.members)), sorted(set(args.seeds))))
    jobs = jobs[: max(1, round(len(jobs) * args.scale / 100))]
    version = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0]
    say(
        f"A store is writable except in pauses: times of more than {PAUSE_S} s in which no node acknowledges a put. "
        "Overlap is the time with two or more faults of nodes or links. Quorum is the time in which a running node "
        "reaches a majority.\n\n"
        f"{providers.described([providers.build_of(programs['binary'])])[0]}, with anchors and `--auto-restart`, and "
        f"with `--no-preempt` for five\n- {version}\n"
        f"- Seeds: {' '.join(map(str, sorted({seed for _, seed in jobs})))}\n"
        f"- {'With' if args.stale_disks_and_rpc_outages else 'Without'} stale disks and RPC outages\n\n"
        "| members | seed | faults | overlap | quorum | Synod | etcd | Synod / etcd | acknowledged puts |\n"
        "|---|---|---|---|---|---|---|---|---|"
    )
    trials = []
    with ThreadPoolExecutor(args.jobs) as pool:
        for trial in pool.map(lambda job: run(job[0], job[1], args, programs), jobs):
            say(row(trial.seed, [trial]))
            trials.append(trial)
    for _, same_size in itertools.groupby(trials, lambda trial: trial.members):
        say(row("all", list(same_size)))
    failures = []
    for trial in trials:
        say_pauses(trial)
        for store, outcome in trial.outcomes.items():
            failures += [f"{store}, {trial.members} members, seed {trial.seed}: {it}." for it in outcome.failures]
    if failures:
        sys.exit("\n".join(failures))
    say("\nEvery history is linearizable, and every node has every acknowledged write.")


if __name__ == "__main__":
    main()
