"""Prints the CycloneDX bill of materials of one static program. scripts/release calls it.

Usage: sbom.py PROGRAM GLIBC_VERSION CARGO_OPTION…

The options are those that chose the build's packages and features. The crates come from `cargo tree`, which resolves
features as a build does. Tools that read `cargo metadata` or Cargo.lock also list crates that only tests, macros or
disabled features use. The output has no time or serial number, so it is as reproducible as the program.
"""

import hashlib
import json
import re
import subprocess
import sys
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

# Only the environment that scripts/release creates has this package.
from cyclonedx.schema import SchemaVersion  # type: ignore[import-not-found]
from cyclonedx.validation.json import JsonStrictValidator  # type: ignore[import-not-found]

Json = dict[str, object]


@dataclass
class Crate:
    name: str
    version: str
    licence: str
    dependencies: set[str] = field(default_factory=set)


def read_crates(options: list[str]) -> dict[str, Crate]:
    """The crates that are compiled for the target, by NAME-VERSION. Macros and build scripts are not among them."""
    command = ["cargo", "tree", "--locked", "--color=never", "--edges=normal,no-proc-macro", "--prefix=depth"]
    tree = subprocess.check_output([*command, "--format= {p}|{l}|", *options], text=True)
    crates: dict[str, Crate] = {}
    ancestors: list[Crate] = []
    for line in filter(None, tree.splitlines()):
        match = re.match(r"(\d+) (\S+) v([^ |]+).*\|(.*)\|", line)
        if not match:
            sys.exit(f"Cannot read this line of cargo tree: {line}")
        depth, name, version, licence = match.groups()
        key = f"{name}-{version}"
        del ancestors[int(depth) :]
        if ancestors:
            ancestors[-1].dependencies.add(key)
        ancestors.append(crates.setdefault(key, Crate(name, version, licence)))
    return crates


def reachable(crates: dict[str, Crate], root: str) -> set[str]:
    found, pending = {root}, [root]
    while pending:
        new = crates[pending.pop()].dependencies - found
        found |= new
        pending += new
    return found


def component(ref: str, name: str, version: str, licence: str, purl_type: str | None) -> Json:
    entry: Json = {"type": "library", "bom-ref": ref, "name": name, "version": version}
    if licence:
        # Old manifests write MIT/Apache-2.0, which is no SPDX expression.
        entry["licenses"] = [{"expression": re.sub(r"\s*/\s*", " OR ", licence)}]
    if purl_type:
        entry["purl"] = f"pkg:{purl_type}/{name}@{quote(version)}"
    return entry


def sha256(digest: str) -> Json:
    return {"hashes": [{"alg": "SHA-256", "content": digest}]}


def crate_components(crates: dict[str, Crate]) -> dict[str, Json]:
    """Only crates from the registry get a package URL. It would name other code for one of ours, such as a patch."""
    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {f"{it['name']}-{it['version']}": it["checksum"] for it in locked if "checksum" in it}
    components = {}
    for key, crate in crates.items():
        purl_type = "cargo" if key in checksums else None
        components[key] = component(key, crate.name, crate.version, crate.licence, purl_type)
        if key in checksums:
            components[key] |= sha256(checksums[key])
    return components


def bill_of_materials(program: Path, glibc: str, options: list[str]) -> Json:
    binary, crates = program.read_bytes(), read_crates(options)
    root = next((key for key, crate in crates.items() if crate.name == program.name), None)
    if root is None:
        sys.exit(f"These options build no package {program.name}.")
    linked = reachable(crates, root)

    # Panic messages name the source files of many crates. That catches options which lack a feature of the build.
    named = {it.decode() for it in re.findall(rb"registry/src/[\w.-]+/([\w.+-]+)/", binary)}
    if missing := sorted(named - linked):
        sys.exit(f"{program} has code of {', '.join(missing)}. Pass the packages and features that it was built with.")
    rustc = re.search(rb"rustc version (\d[\w.-]+)", binary)
    if not named or not rustc:
        sys.exit(f"{program} names no crate or no compiler. Pass a program that cargo has built.")

    components = crate_components(crates)
    application = components[root] | {"type": "application"} | sha256(hashlib.sha256(binary).hexdigest())
    runtime = [
        component("glibc", "glibc", glibc, "LGPL-2.1-or-later", "generic"),
        component("rust-std", "rust-std", rustc[1].decode(), "MIT OR Apache-2.0", "generic"),
    ]
    edges = {key: crates[key].dependencies for key in linked}
    edges |= {"glibc": set(), "rust-std": set()}
    edges[root] |= {"glibc", "rust-std"}
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {"component": application},
        "components": [components[key] for key in sorted(linked - {root})] + runtime,
        "dependencies": [{"ref": key, "dependsOn": sorted(edges[key])} for key in sorted(edges)],
    }


def main() -> None:
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    text = json.dumps(bill_of_materials(Path(sys.argv[1]), sys.argv[2], sys.argv[3:]), indent=2)
    if error := JsonStrictValidator(SchemaVersion.V1_6).validate_str(text):
        sys.exit(f"The bill of materials does not match CycloneDX's schema: {error}")
    print(text)


if __name__ == "__main__":
    main()
