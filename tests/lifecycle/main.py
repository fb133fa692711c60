"""Keeps applications running on a rehearsed deployment, through a random order of operations."""

import argparse
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import operations
import scenario
from harness import tools


def seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def order(text: str) -> list[str]:
    if unknown := set(text.split(",")) - operations.ALL.keys():
        raise argparse.ArgumentTypeError(f"{min(unknown)} is not one of: {', '.join(operations.ALL)}")
    return text.split(",")


def passes(seed: int, arguments: argparse.Namespace) -> bool:
    # The name is short, because the folder holds Unix sockets, whose paths have at most 107 bytes.
    folder = Path(tempfile.mkdtemp(prefix="life-"))
    is_released = bool(arguments.released) and seed == arguments.seeds[0]
    voters = operations.first_voters(seed)
    names = arguments.order or operations.random_order(seed, arguments.operations, voters)
    flags = [f"--seeds={seed}", f"--order={','.join(names)}"]
    if is_released:
        flags.append(f"--released={arguments.released.resolve()}")
    tools.say(f"running {' '.join(flags)}")
    if tools.isolated(folder, __file__, "--inside", *flags) == 0:
        shutil.rmtree(folder)
        return True
    print(f"FAILED  seed {seed}. Its logs are in {folder}. Repeat it with: tests/lifecycle/run", *flags, flush=True)
    return False


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/lifecycle/run", description=__doc__)
    parser.add_argument("--seeds", type=seeds, help="such as 7 or 1-10 (default: a new one, or 1 with --order)")
    parser.add_argument("--operations", type=int, default=20, help="for each seed")
    parser.add_argument("--order", type=order, help=f"in place of a random one: {','.join(operations.ALL)}")
    parser.add_argument("--released", type=Path, help="the last release's binary, on which the first seed starts")
    parser.add_argument("--jobs", type=int, default=4, help="how many seeds run at once")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        scenario.play(arguments.seeds[0], arguments.order, arguments.released)
        return 0
    for binary in (tools.SYNOD, arguments.released):
        if binary and not binary.exists():
            parser.error(f"{binary} does not exist. Build it first")
    if arguments.seeds is None:
        arguments.seeds = [1 if arguments.order else tools.new_seed()]
    if not arguments.seeds:
        parser.error("--seeds names no seed. Write the lower number first")
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(lambda seed: passes(seed, arguments), arguments.seeds))
    print(f"{sum(results)} of {len(results)} seeds passed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
