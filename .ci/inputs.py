"""Reads the table in .ci/full-stages, and finds and hashes each stage's inputs."""

import hashlib
import json
import os
import re
import subprocess
import tomllib
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

# Variables that change what a stage builds or tests. The seed is left out, because each run has a new one.
# So is the gate's file of costs, which grows while a suite runs.
SETTINGS = re.compile(r"SYNOD_(?!TEST_(SEED|COSTS)$|NEEDS_ADVISORIES$)|SIMULAT|FOUNDRY_|CARGO_PROFILE_|.*RUSTFLAGS$")
# The latest result of each stage. These files are committed, and are an input of no stage.
RECORDS = ".ci/results"
TEST_CODE = re.compile(r"(^|/)tests(/|\.rs$)")


@dataclass(frozen=True)
class Stage:
    name: str
    function: str
    group: str
    is_virtual: bool
    is_always_due: bool
    # The hash of each input file, by its path.
    files: dict[str, str]
    # The hash of all inputs: the files, the command and the settings.
    key: str
    # The files' modification times, which also reveal an edit that was undone.
    modified_ns: list[int]


def output(*command: str) -> str:
    return subprocess.check_output(command, text=True).rstrip("\n")


def digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()


def file_digest(path: str) -> str:
    return hashlib.sha256(bytes([os.access(path, os.X_OK)]) + Path(path).read_bytes()).hexdigest()


def settings() -> str:
    """Hashes the settings. One that names a file, such as a binary, counts by its content."""
    found = {name: value for name, value in os.environ.items() if SETTINGS.match(name)}
    return digest({name: file_digest(it) if os.path.isfile(it) else it for name, it in found.items()})


def has_shared() -> bool:
    """Whether the folders beside the repository are there, without which some tests are skipped."""
    return all(os.path.isdir(f"../shared/{it}") for it in ("compat", "tools", "vectors"))


def has_edits() -> bool:
    return bool(output("git", "status", "--porcelain", "--", f":!{RECORDS}"))


class Tree:
    """The files that git does not ignore, committed or not, and the workspace's crates."""

    def __init__(self) -> None:
        listed = output("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", f":!{RECORDS}")
        self.files = set(filter(os.path.isfile, listed.split("\0")))
        packages = json.loads(output("cargo", "metadata", "--no-deps", "--offline", "--format-version=1"))["packages"]
        self._crates = {it["name"]: it for it in packages}
        # A patch reaches our crates through other people's, which this metadata leaves out.
        patches = tomllib.loads(Path("Cargo.toml").read_text()).get("patch", {}).get("crates-io", {})
        self._patches = self._crates.keys() & patches.keys()

    def matching(self, rule: str) -> set[str]:
        kind, _, pattern = rule.rpartition(":")
        if not kind:
            return set(filter(re.compile(re.escape(pattern).replace(r"\*", "[^/]*") + "(/|$)").match, self.files))
        named = [it for it in self._crates if fnmatchcase(it, pattern)]
        tested = {"build": [], "test": named}[kind]
        crates = [*named, *self._patches] if named else []
        for crate in crates:
            for it in self._crates[crate]["dependencies"]:
                if "path" in it and it["name"] not in crates and (it["kind"] != "dev" or crate in tested):
                    crates.append(it["name"])
        return {file for crate in crates for file in self._files_of(crate, with_tests=crate in tested)}

    def _files_of(self, crate: str, *, with_tests: bool) -> set[str]:
        package = self._crates[crate]
        folder = os.path.relpath(Path(package["manifest_path"]).parent)
        if folder == ".":
            # The root package has one source file. The table names its test suites by their folders.
            return {os.path.relpath(it["src_path"]) for it in package["targets"] if "bin" in it["kind"]}
        files = {it for it in self.files if it.startswith(f"{folder}/") and not it.endswith((".py", "README.md"))}
        return {it for it in files if with_tests or not TEST_CODE.search(it.removeprefix(folder))}


def shell(command: str) -> list[str]:
    return ["bash", "-ec", f"source .ci/full-stages; {command}"]


def table() -> list[list[str]]:
    return [line.split() for line in output(*shell("table")).splitlines()]


def command_text(function: str, functions: dict[str, str]) -> list[str]:
    """Returns a stage's shell function and all that it calls, without comments."""
    names = ["run_stage", function]
    for name in names:
        names.extend(sorted((functions.keys() - names) & set(re.findall(r"\w+", functions[name]))))
    return [functions[it] for it in names]


def stages() -> dict[str, Stage]:
    """Returns the stages in the table's order, with their inputs as they are now."""
    tree, rows, shared = Tree(), table(), settings()
    functions = dict(re.findall(r"(?ms)^(\w+) \(\) \n(.*?)^\}$", output(*shell("declare -f"))))
    matches = {rule: tree.matching(rule) for rule in {rule for row in rows for rule in row[2:]}}
    unknown = tree.files.difference(*matches.values())
    matches["everything"] = tree.files
    times = {it: os.stat(it).st_mtime_ns for it in tree.files}
    digests = {it: file_digest(it) for it in tree.files}
    found = {}
    for name, group, *rules in rows:
        function = f"stage_{name.replace('-', '_')}"
        files = {it: digests[it] for it in sorted(unknown.union(*(matches[rule] for rule in rules)))}
        found[name] = Stage(
            name=name,
            function=function,
            group="searches" if group == "virtual" else group,
            is_virtual=group == "virtual",
            is_always_due="always" in rules,
            files=files,
            key=digest([files, command_text(function, functions), shared]),
            modified_ns=[times[it] for it in files],
        )
    return found
