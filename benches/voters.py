#!/usr/bin/env python3
"""Measures a volume's commits with five voters that it trusts, and with four and six that sign strictly.

It needs /dev/fuse. SYNOD_BINARY names the program.
"""

import argparse
import os

import clusters
from clusters import say
from deployment import deployed
from directory import WRITERS, appends_per_s
from harness import guarded
from harness.tools import run


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=100.0, help="percent of the full durations")
    scale = parser.parse_args().scale / 100
    os.environ["SYNOD_BINARY"] = os.path.abspath(clusters.synod_binary())
    say(f"| voters | survives a compromised node | synced appends a second, 1 writer | {WRITERS} writers |")
    say("|---|---|---|---|")
    for voters in (5, 4, 6):
        with deployed(voters, kv_app_quota="64MiB") as deployment:
            (mount := deployment.folder / "mount").mkdir()
            flags = [*(deployment.folder / "guard.flags").read_text().split(), "--dir", mount, "--counter=appends"]
            program = ["sh", "-c", "echo mounted; exec cat"]
            copy = guarded.Copy([clusters.synod_binary(), "guard", *flags, "--", *program], mount)
            try:
                copy.says("mounted")
                # The rate limit allows a burst at first.
                _, alone, together = (appends_per_s(mount, writers, scale) for writers in (1, 1, WRITERS))
            finally:
                copy.kill()
                run("fusermount3", "-uz", mount)
            survives = "survive_compromised_node" in (deployment.folder / "follow.toml").read_text()
            say(f"| {voters} | {'yes' if survives else 'no'} | {alone:.0f} | {together:.0f} |")


if __name__ == "__main__":
    main()
