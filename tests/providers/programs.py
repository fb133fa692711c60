"""Finds and installs the programs that a site needs."""

import functools
import hashlib
import json

from harness.tools import ROOT, SIMULATOR, SYNOD, run

HERE = ROOT / "tests/providers"
FOUNDRY = ROOT / "contracts/node_modules/.bin"


def sha256(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def install() -> None:
    """Runs before a site starts, because a site has no network."""
    for binary in (SYNOD, SIMULATOR):
        if not binary.exists():
            raise SystemExit(f"{binary} does not exist. Run: cargo build --workspace --bins")
    if not (FOUNDRY / "anvil").exists():
        run("npm", "--prefix", ROOT / "contracts", "ci", "--ignore-scripts", "--no-audit", "--no-fund")
    bytecode()


@functools.cache
def bytecode() -> dict[str, str]:
    """The creation code of each contract in StandIns.sol."""
    source = "tests/providers/StandIns.sol"
    sources = {name: {"content": (ROOT / name).read_text()} for name in (source, "contracts/src/IAppAuth.sol")}
    settings = {"evmVersion": "cancun", "outputSelection": {source: {"*": ["evm.bytecode.object"]}}}
    request = json.dumps({"language": "Solidity", "sources": sources, "settings": settings})
    cache = ROOT / f"target/providers/{sha256(request)}.json"
    if not cache.exists():
        output = run(ROOT / "contracts/tools/solc", "--standard-json", stdin=request)
        assert "contracts" in json.loads(output), output
        cache.parent.mkdir(parents=True, exist_ok=True)
        cache.write_text(output)
    contracts = json.loads(cache.read_text())["contracts"][source]
    return {name: "0x" + it["evm"]["bytecode"]["object"] for name, it in contracts.items()}
