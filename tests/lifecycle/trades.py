"""The nodes' operators, who trade in turn. Each knows the current address of its own node."""

import itertools
import time
from http import HTTPStatus
from typing import Any

from deployment import Deployment
from harness.tools import Json, Refused
from image import Image
from workload import Workload, check_contains

# An offer that takes longer is left open, and may settle later.
POLLS, POLL_EVERY_S = 20, 0.25


def terms(trade: Json) -> tuple[object, ...]:
    return tuple(trade[it] for it in ("status", "payer", "payee", "amount_wh", "index"))


class Trades(Workload):
    def __init__(self, image: Image, deployment: Deployment) -> None:
        self._image, self._deployment, self._numbers = image, deployment, itertools.count(1)
        self._acknowledged: dict[Any, Any] = {}
        self.last_id = ""
        super().__init__()

    def _node(self, turn: int) -> tuple[int, str]:
        urls = list(self._deployment.urls().items())
        node, url = urls[turn % len(urls)]
        return int(node), url

    def write(self) -> None:
        number = next(self._numbers)
        (_, seller), (buyer_id, buyer) = self._node(number), self._node(number + 1)
        offer = {"type": "sell", "with": buyer_id, "amount_wh": 1 + number % 7, "note": str(number), "wait": False}
        for _ in range(POLLS):
            trade = self._image.request(f"{seller}/trades", offer, Idempotency_Key=f"offer-{number}")["trade"]
            if trade["status"] == "settled":
                self._acknowledged[trade["id"]], self.last_id = terms(trade), trade["id"]
                return
            try:
                self._image.request(f"{buyer}/trades/{trade['id']}/accept", {})
            except Refused as why:
                # The buyer refuses until it has the offer, and again once it has accepted. If its node is down or
                # starting, this write fails, so that the other operators get their turn.
                if why.status == HTTPStatus.SERVICE_UNAVAILABLE:
                    raise
            time.sleep(POLL_EVERY_S)
        raise OSError(f"the trade has not settled: {trade}")

    def verify(self) -> None:
        """Asks the newest node, which has had to fetch the history."""
        acknowledged, (_, node) = self._acknowledged.copy(), self._node(-1)
        trades, start = [], ""
        while start is not None:
            page = self._image.request(f"{node}/trades?consistency=linearizable{start}")
            trades += page["trades"]
            start = None if page["next"] is None else f"&from={page['next']}"
        check_contains({it["id"]: terms(it) for it in trades}, acknowledged)
        notes = [it["note"] for it in trades if it["status"] == "settled"]
        assert len(notes) == len(set(notes)), "an offer has settled twice"
        balances = self._image.request(f"{node}/balances?consistency=linearizable")
        assert sum(it["balance_wh"] for it in balances["balances"]) == balances["issued_wh"], balances
