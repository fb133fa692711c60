"""anvil, with a finalized block that lags, and with mining that a test can hold up."""

import json
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from harness.tools import OWNER, Json, request, run, until
from programs import FOUNDRY, bytecode

PORT = 8545
# anvil's second account.
OPERATOR = "0x70997970c51812dc3a010c7d01b50e0d17dc79c8"


class Chain:
    """Mines a block for each transaction, and one each second."""

    def __init__(self, chain_id: int, lag_blocks: int) -> None:
        self.id, self.lag_blocks = chain_id, lag_blocks
        self._clock = threading.Lock()
        # anvil's finalized block is two epochs old.
        flags = [f"--chain-id={chain_id}", f"--port={PORT}", f"--slots-in-an-epoch={lag_blocks // 2}"]
        subprocess.Popen([FOUNDRY / "anvil", "--quiet", *flags], start_new_session=True)
        until("anvil", lambda: self.rpc("eth_chainId"))
        threading.Thread(target=self._tick, daemon=True).start()

    def _tick(self) -> None:
        while True:
            time.sleep(1)
            with self._clock:
                self.rpc("evm_mine")

    def rpc(self, method: str, *params: object) -> Any:
        answer = request(f"http://127.0.0.1:{PORT}", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        assert "error" not in answer, (method, answer)
        return answer["result"]

    def call(self, block: str, contract: str, signature: str, *arguments: str) -> Any:
        """Returns the list of results."""
        flags = ["--json", f"--block={block}", f"--rpc-url=http://127.0.0.1:{PORT}"]
        return json.loads(run(FOUNDRY / "cast", "call", *flags, contract, signature, *arguments))

    def send(self, contract: str, signature: str, *arguments: str) -> None:
        self.transact({"to": contract, "data": run(FOUNDRY / "cast", "calldata", signature, *arguments)})

    def deploy(self, name: str) -> str:
        return str(self.transact({"data": bytecode()[name]})["contractAddress"])

    def transact(self, transaction: Json) -> Json:
        sent = self.rpc("eth_sendTransaction", {"from": OPERATOR} | transaction)
        receipt: Json = until("a receipt", lambda: self.rpc("eth_getTransactionReceipt", sent))
        assert receipt["status"] == "0x1", f"reverted: {transaction}"
        return receipt

    def finalize(self) -> None:
        self.rpc("anvil_mine", hex(self.lag_blocks), "0x0")

    def payments(self) -> list[Json]:
        """The owner's mined transactions."""
        numbers = range(int(self.rpc("eth_blockNumber"), 16) + 1)
        blocks = (self.rpc("eth_getBlockByNumber", hex(number), True) for number in numbers)
        return [it for block in blocks for it in block["transactions"] if it["from"] == OWNER]

    def pending(self) -> list[Json]:
        return [it for sender in self.rpc("txpool_content")["pending"].values() for it in sender.values()]

    @contextmanager
    def without_empty_blocks(self) -> Iterator[None]:
        """Meanwhile the last transactions do not become final."""
        with self._clock:
            yield

    @contextmanager
    def without_mining(self) -> Iterator[None]:
        with self._clock:
            self.rpc("evm_setAutomine", False)
            try:
                yield
            finally:
                self.rpc("evm_setAutomine", True)
