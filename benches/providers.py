"""Benchmarks of clusters with the shipped configuration, on chains that mine by the clock, for benches/campaign."""

import collections
import contextlib
import http.client
import http.server
import itertools
import json
import math
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from clusters import ROOT, Processes, free_ports

NODES = (1, 2, 3)
# The defaults on every chain but the development chain.
REAL_CHAIN = ["--stale-after", "300", "--confirmations", "12"]
SHIPPED_OPTIONS = ("transport", "heartbeat-interval", "heartbeat-timeout", "election-timeout")
# anvil, the multicast group, each node's API and peer port, and the RPC port of `synod up`
PORTS = 3 + 2 * len(NODES)
# The interval of a node's routine polls.
ROUTINE_S = 25
KILLS = 30
# Clusters that share the kills at each block time. A restarted node waits a block for its registration.
# More would disturb each other on two cores: an idle node of a debug build takes 5 % of one.
CLUSTERS = {2: 2, 12: 4}
# A cluster idles for up to this long before a kill, so that the nodes' views of the chain have aged.
REST_MAX_S = 12
# One gas check and twelve routine polls.
IDLE_S = 300
# At 9 s, every routine poll walks three blocks or nearly so, which is the most expensive case.
IDLE_BLOCKS_S = (1, 2, 9, 12)


class Build(NamedTuple):
    name: str
    binary: pathlib.Path
    options: list[str]


def build_of(text: str) -> Build:
    """Parses BINARY[=COMPOSE]. The compose file gives the timing and the transport."""
    binary, _, compose = text.partition("=")
    shipped = pathlib.Path(compose or ROOT / "app-compose.yaml").read_text()
    options = []
    for name in SHIPPED_OPTIONS:
        found = re.search(rf'^\s*{name} = "?([^"\s]+)', shipped, re.MULTILINE)
        if found is None:
            sys.exit(f"campaign: the compose file does not set {name}")
        options += [f"--{name}", found[1]]
    if found := re.search(r"^\s*rollback-tolerance = (\d+)", shipped, re.MULTILINE):
        options += ["--rollback-tolerance", found[1]]
    if re.search(r"^\s*fast-elections = true", shipped, re.MULTILINE):
        options.append("--fast-elections")
    return Build(binary, pathlib.Path(binary).resolve(), options)


def request(port: int, method: str, path: str, body: str | bytes | None = None) -> Any:
    """The JSON of a 200 response, or an empty object."""
    with (
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=5)) as link,
        contextlib.suppress(OSError, ValueError, http.client.HTTPException),
    ):
        link.request(method, path, body, {"Content-Type": "application/json"} if body else {})
        response = link.getresponse()
        if response.status == 200:
            return json.load(response)
    return {}


class CountingProxy(http.server.ThreadingHTTPServer):
    """An RPC endpoint that forwards to the chain and counts calls."""

    def __init__(self, chain_port: int) -> None:
        self.calls: list[float] = []
        proxy = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                calls = json.loads(body)
                proxy.calls += [time.monotonic()] * (len(calls) if isinstance(calls, list) else 1)
                answer = json.dumps(request(chain_port, "POST", "/", body)).encode()
                # A node hangs up as soon as enough other endpoints have answered.
                with contextlib.suppress(OSError):
                    self.send_response(200)
                    self.send_header("Content-Length", str(len(answer)))
                    self.end_headers()
                    self.wfile.write(answer)

            def log_message(self, *_: Any) -> None:
                pass

        super().__init__(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Testnet(Processes):
    """anvil, the contract, simulated guest agents and the nodes. `stop` is set when any cluster has failed."""

    def __init__(
        self,
        build: Build,
        block_s: int,
        anvil: str,
        first_port: int,
        folder: str,
        stop: threading.Event,
        members: int = len(NODES),
    ) -> None:
        super().__init__(f"{build.name}, {block_s} s blocks", pathlib.Path(folder), stop)
        self.build, self.block_s, self.anvil, self.port = build, block_s, anvil, first_port
        self.members = range(1, members + 1)
        self.endpoints = {node: [first_port] for node in self.members}
        self.options = ["--no-preempt"]

    def chain(self, method: str, *params: object) -> Any:
        call = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        return request(self.port, "POST", "/", call).get("result")

    def api(self, node: int, method: str, path: str) -> Any:
        return request(self.port + 1 + node, method, path)

    def start(self, has_anchors: bool = False) -> None:
        """Deploys on a chain that mines at once, then starts the nodes on one that mines by the clock."""
        self.spawn("anvil", self.anvil, "--host", "127.0.0.1", "--port", self.port, "--silent")
        self.until("the chain", lambda: self.chain("eth_chainId"))
        ports = [
            "--dev-chain",
            self.port,
            "--base-http-port",
            self.port + 2,
            "--udp-port-base",
            self.port + 1 + len(self.members),
        ]
        self.spawn(
            "up",
            self.build.binary,
            "up",
            "--no-nodes",
            "--nodes",
            len(self.members),
            "--data-dir",
            self.folder / "up",
            "--rpc-port",
            self.port + 2 + 2 * len(self.members),
            *ports,
        )
        config = self.folder / "up/node.toml"
        text = self.until("the contract", lambda: config.exists() and config.read_text())
        # The compose file decides these, and not the defaults of `synod up`.
        unwanted = "fast-elections" if has_anchors else "anchor-contract|fast-elections"
        config.write_text(re.sub(rf"(?m)^({unwanted}) = .*\n", "", text))
        self.chain("evm_setIntervalMining", self.block_s)
        self.next_block()
        self.mined = time.monotonic()
        for node in self.members:
            self.start_node(node)

    def start_node(self, node: int) -> None:
        peer_port = self.port + 1 + len(self.members) + node
        options = {
            "--config": self.folder / "up/node.toml",
            "--data-dir": self.folder / f"node{node}",
            "--dstack-socket": self.folder / f"up/agents/{node}.sock",
            "--rpc": ",".join(f"http://127.0.0.1:{port}" for port in self.endpoints[node]),
            "--http-port": self.port + 1 + node,
            "--udp-port": peer_port,
            "--link-port": peer_port,
            "--multicast-port": self.port + 1,
        }
        words = [*itertools.chain(*options.items()), *self.options, *REAL_CHAIN, *self.build.options]
        self.nodes[node] = self.spawn(f"node{node}", self.build.binary, "node", node, *words)

    def next_block(self) -> None:
        known = self.chain("eth_blockNumber")
        self.until("the block", lambda: self.chain("eth_blockNumber") != known, 0.05)

    def settled(self) -> int:
        """The leader, once every node serves."""

        def leader() -> int | None:
            statuses = {node: self.api(node, "GET", "/status") for node in self.members}
            serving = all(status.get("phase") == "serving" for status in statuses.values())
            return next((node for node, status in statuses.items() if serving and status.get("takes_writes")), None)

        return int(self.until("the settled cluster", leader))

    def failover(self, phase: float, idle_s: float) -> float:
        """Seconds from killing the leader, at this phase of a block, to the next acknowledged increment."""
        self.settled()
        self.sleep(max(0, idle_s - self.block_s))
        leader = self.settled()
        self.sleep((self.mined + phase * self.block_s - time.monotonic()) % self.block_s)
        killed = time.monotonic()
        self.nodes[leader].kill()
        self.until(
            "the increment",
            lambda: any(self.api(node, "POST", "/increment").get("success") for node in self.members if node != leader),
            0.05,
        )
        seconds = time.monotonic() - killed
        self.nodes[leader].wait()
        self.start_node(leader)
        return seconds


Work = Callable[[Testnet], Any]


def find_anvil() -> str:
    return subprocess.check_output([ROOT / "contracts/tools/anvil", "--fetch"], text=True).strip()


def side_by_side(jobs: list[tuple[Build, int, Work]]) -> list[Any]:
    """Runs each (build, block time, work) on a cluster of its own, and returns what each `work(cluster)` does."""
    anvil = find_anvil()
    first, stop = free_ports(PORTS * len(jobs)), threading.Event()

    def run(place: int, build: Build, block_s: int, work: Work) -> Any:
        with (
            tempfile.TemporaryDirectory(prefix="synod-campaign-") as folder,
            contextlib.closing(Testnet(build, block_s, anvil, first + place * PORTS, folder, stop)) as cluster,
        ):
            try:
                return work(cluster)
            except InterruptedError:
                return None
            except BaseException:
                stop.set()
                raise

    with ThreadPoolExecutor(len(jobs)) as pool:
        try:
            return [running.result() for running in [pool.submit(run, place, *job) for place, job in enumerate(jobs)]]
        except TimeoutError as why:
            sys.exit(f"campaign: {why}")
        finally:
            stop.set()


def described(builds: list[Build]) -> list[str]:
    return [f"- `{build.name}`: `{' '.join([*build.options, *REAL_CHAIN])}`" for build in builds]


def failover(scale: float, builds: list[Build]) -> list[str]:
    kills = max(1, round(KILLS * scale / 100))

    def killing(phases: list[float]) -> Work:
        def work(cluster: Testnet) -> Any:
            cluster.start()
            return [cluster.failover(phase, random.uniform(0, REST_MAX_S)) for phase in phases]

        return work

    times: dict[tuple[str, int], list[float]] = collections.defaultdict(list)
    for build in builds:
        jobs: list[tuple[Build, int, Work]] = []
        for block_s, clusters in CLUSTERS.items():
            # One random phase from each equal part of a block. Independent ones would move the median by a second.
            phases = random.sample([(part + random.random()) / kills for part in range(kills)], kills)
            clusters = math.ceil(clusters * kills / KILLS)
            jobs += [(build, block_s, killing(phases[place::clusters])) for place in range(clusters)]
        for (_, block_s, _), found in zip(jobs, side_by_side(jobs), strict=True):
            times[build.name, block_s] += found
    return [
        (
            f"Time from `kill -9` of the leader of three idle nodes to the next acknowledged increment. "
            f"Up to {sum(CLUSTERS.values())} clusters ran side by side, each on its own anvil. "
            "The kills are spread evenly over the phases of a block."
        ),
        "",
        *described(builds),
        "",
        "| binary | block time | kills | median | fastest | slowest |",
        "|---|---|---|---|---|---|",
        *[
            f"| `{name}` | {block_s} s | {len(found)} | {statistics.median(found):.1f} s | "
            f"{min(found):.1f} s | {max(found):.1f} s |"
            for (name, block_s), found in times.items()
        ],
    ]


def idle(scale: float, builds: list[Build]) -> list[str]:
    # Whole routine intervals, so that the phase does not matter.
    seconds = ROUTINE_S * max(1, round(IDLE_S * scale / 100 / ROUTINE_S))

    def work(cluster: Testnet) -> Any:
        proxies = {node: [CountingProxy(cluster.port) for _ in range(1 if node == 1 else 3)] for node in NODES}
        cluster.endpoints = {node: [proxy.server_port for proxy in some] for node, some in proxies.items()}
        cluster.start()
        cluster.settled()
        cluster.sleep(ROUTINE_S / 2)
        began = time.monotonic()
        cluster.sleep(seconds)

        def daily(proxy: CountingProxy) -> int:
            return round(sum(began <= at < began + seconds for at in proxy.calls) * 86_400 / seconds)

        return daily(proxies[1][0]), max(daily(proxy) for node in NODES[1:] for proxy in proxies[node])

    jobs: list[tuple[Build, int, Work]] = [(build, block_s, work) for build in builds for block_s in IDLE_BLOCKS_S]
    return [
        (
            f"Requests a day from one node of an idle three-node cluster, counted at a proxy for {seconds} s. "
            "Goal: at most 30,000 to each endpoint."
        ),
        "",
        *described(builds),
        "",
        "| binary | block time | with one endpoint | to the busiest of three endpoints |",
        "|---|---|---|---|",
        *[
            f"| `{build.name}` | {block_s} s | {one:,} | {three:,} |"
            for (build, block_s, _), (one, three) in zip(jobs, side_by_side(jobs), strict=True)
        ],
    ]
