"""Seeded schedules of overlapping faults. A schedule knows neither the store nor its leader."""

import itertools
import random
from collections.abc import Iterator
from typing import NamedTuple

KINDS = ("kill", "restart", "pause", "partition")
STOPS = ("kill", "restart")
# Each node is faulty for about a quarter of the time, independently of the others.
HEALTHY_S = (1, 25)
FAULTY_S = (0, 10)
PARTIAL_PARTITIONS = 1 / 3
RPC_HEALTHY_S = (10, 150)
RPC_FAULTY_S = (5, 20)


class Fault(NamedTuple):
    start: float
    end: float
    kind: str
    node: int
    # The peers that a partition separates the node from.
    peers: tuple[int, ...] = ()
    # The node starts again from a copy of its disk that is older than the run.
    is_stale: bool = False

    def __str__(self) -> str:
        peers = f" from {'+'.join(map(str, self.peers))}" if self.peers else ""
        disk = " with a stale disk" if self.is_stale else ""
        return f"{self.kind} {self.node}{peers}{disk} ({self.start:.1f} to {self.end:.1f})"


def periods(
    dice: random.Random, healthy_s: tuple[int, int], faulty_s: tuple[int, int], seconds: float
) -> Iterator[tuple[float, float]]:
    end = 0.0
    while (start := end + dice.uniform(*healthy_s)) < seconds:
        end = min(seconds, start + dice.uniform(*faulty_s))
        yield start, end


def schedule(seed: int, members: int, seconds: float) -> list[Fault]:
    nodes, faults = range(1, members + 1), []
    for node in nodes:
        dice = random.Random(f"{seed} {members} {node}")
        for start, end in periods(dice, HEALTHY_S, FAULTY_S, seconds):
            kind = dice.choice(KINDS)
            peers = [peer for peer in nodes if peer != node and kind == "partition"]
            if peers and dice.random() < PARTIAL_PARTITIONS:
                peers = sorted(dice.sample(peers, dice.randrange(1, len(peers))))
            faults.append(Fault(start, end, kind, node, tuple(peers)))
    return sorted(faults)


def with_stale_disks_and_rpc_outages(faults: list[Fault], seed: int, members: int, seconds: float) -> list[Fault]:
    """Only one node ever gets a stale disk, which keeps the run within a rollback tolerance of 1."""
    dice, nodes = random.Random(f"{seed} {members} extra"), range(1, members + 1)
    stale = dice.choice([fault.node for fault in faults if fault.kind in STOPS] or [0])
    faults = [fault._replace(is_stale=fault.node == stale and fault.kind in STOPS) for fault in faults]
    length = min(seconds, dice.uniform(*RPC_FAULTY_S))
    start = dice.uniform(0, seconds - length)
    for node in nodes:
        outages = [(start, start + length), *periods(dice, RPC_HEALTHY_S, RPC_FAULTY_S, seconds)]
        faults += [Fault(*outage, "rpc", node) for outage in outages]
    return sorted(faults)


def cut_links(faults: list[Fault]) -> set[tuple[int, int]]:
    """Both directions of each link that these faults cut."""
    return {link for fault in faults for peer in fault.peers for link in ((fault.node, peer), (peer, fault.node))}


def phases(faults: list[Fault], start: float, end: float) -> Iterator[tuple[float, list[Fault]]]:
    """The length of each period in which no fault starts or ends, and the faults of nodes and links in it."""
    changes = {at for fault in faults for at in (fault.start, fault.end) if start < at < end}
    for since, until in itertools.pairwise(sorted({start, end, *changes})):
        yield until - since, [fault for fault in faults if fault.start <= since < fault.end and fault.kind in KINDS]


def quorum_s(faults: list[Fault], members: int, start: float, end: float) -> float:
    """The time in which some running node reaches a majority, itself included."""

    def has_quorum(active: list[Fault]) -> bool:
        running = set(range(1, members + 1)) - {fault.node for fault in active if not fault.peers}
        cut = cut_links(active)
        return any(sum((node, peer) not in cut for peer in running) > members / 2 for node in running)

    return sum(length for length, active in phases(faults, start, end) if has_quorum(active))


def overlap_s(faults: list[Fault], seconds: float) -> float:
    return sum(length for length, active in phases(faults, 0, seconds) if len(active) > 1)
