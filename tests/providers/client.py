"""Uses a cluster as its clients do: through the gateway, with only the files that `synod deploy` wrote."""

import ssl
from pathlib import Path

from harness.clusters import check_tolerance
from harness.tools import SYNOD, Json, request, run, until


class Client:
    def __init__(self, files: Path) -> None:
        self._files = files
        self._round = 0
        self._gateway = ""

    def check(self) -> None:
        """Verifies each node, and writes. What the earlier checks wrote must still be there."""
        self._round += 1
        nodes = (self._files / "endpoints").read_text().strip().split(",")
        for node in nodes:
            # Code 3 means that the evidence is valid under the simulator's root.
            run(SYNOD, "verify", node, f"--policy={self._files}/policy.toml", code=3)
            check_tolerance(self._request(node, "/status"))
        self._etcd(nodes)
        increment = self._request(nodes[1], "/increment?forward=true", {})
        assert increment["new_value"] == self._round, increment
        self._trade(nodes[0], nodes[2])

    def _etcd(self, nodes: list[str]) -> None:
        def etcdctl(node: str, *words: str) -> str:
            flags = [f"--endpoints={node}", f"--cacert={self._files}/ca.pem", f"--user=root:{self._token()}"]
            return run("etcdctl", *flags, *words)

        until("an etcd write", lambda: etcdctl(nodes[0], "put", f"round/{self._round:03}", str(self._round)))
        # The address of the first check must outlast the replacement of node 3.
        self._gateway = self._gateway or (self._files / "client-endpoints").read_text().split(",")[2]
        get = ["get", "--prefix", "round/", "--print-value-only"]
        values = until("an etcd read", lambda: etcdctl(self._gateway, *get))
        assert values.split() == [str(it + 1) for it in range(self._round)], values

    def _trade(self, seller: str, buyer: str) -> None:
        def balance_wh() -> int:
            return int(self._request(buyer, "/balances?consistency=linearizable")["balance_wh"])

        before_wh = balance_wh()
        offer = self._request(seller, "/trades", {"type": "sell", "with": 3, "amount_wh": 7, "wait": False})
        self._request(buyer, f"/trades/{offer['trade']['id']}/accept", {})
        until("the trade to settle", lambda: balance_wh() == before_wh + 7)

    def _request(self, node: str, path: str, body: Json | None = None) -> Json:
        headers = {"Authorization": f"Bearer {self._token()}", "Idempotency-Key": f"round-{self._round}"}
        tls = ssl.create_default_context(cafile=self._files / "ca.pem")
        answer: Json = until(path, lambda: request(node + path, body, tls, **headers))
        return answer

    def _token(self) -> str:
        return (self._files / "api-token").read_text().strip()
