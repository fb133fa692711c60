#!/usr/bin/env python3
"""Tests .ci/full on a small repository with stages that compile nothing, and checks the real table."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import inputs

ROOT = Path(__file__).resolve().parents[1]
# Each stage runs the command in the variable DO_name.
STAGES = """source .ci/stages
table() {
  echo "lint checks .ci docs"
  echo "audit checks always"
  echo "sim virtual test:app"
  echo "soak-long searches build:app"
  echo "pack packaging test:base"
}
helper() { true; }
stage_lint() { eval "${DO_lint:-}"; }
stage_audit() { eval "${DO_audit:-}"; }
stage_sim() { helper; eval "${DO_sim:-}"; }
stage_soak_long() { eval "${DO_soak:-}"; }
stage_pack() { eval "${DO_pack:-}"; }
"""
ALL = ["lint", "audit", "sim", "soak-long", "pack"]
DEPENDENCIES = '[dependencies]\nbase.path = "../base"\n[dev-dependencies]\nmock.path = "../mock"\n'


def append(path: str, text: str = "\n") -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    with open(path, "a") as file:
        file.write(text)


def commit() -> None:
    inputs.output("git", "add", ".")
    inputs.output("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--no-gpg-sign", "-mx")


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.folder / "first").mkdir()
        os.chdir(self.folder / "first")
        self.addCleanup(os.chdir, ROOT)
        shutil.copytree(ROOT / ".ci", ".ci", ignore=shutil.ignore_patterns("results"))
        for name in (".gitignore", "rust-toolchain.toml"):
            shutil.copy(ROOT / name, name)
        Path(".ci/full-stages").write_text(STAGES)
        append("Cargo.toml", '[workspace]\nmembers = ["app"]\nresolver = "3"\n')
        for crate in ("app", "base", "mock"):
            append(f"{crate}/Cargo.toml", f'[package]\nname = "{crate}"\nedition = "2024"\n')
            append(f"{crate}/src/lib.rs")
        append("app/Cargo.toml", DEPENDENCIES)
        append("docs/page")
        inputs.output("git", "init", "--quiet")
        commit()

    def full(self, *words: str, code: int = 0, **variables: str) -> str:
        env = os.environ | {"SYNOD_TEST_SEED": ""} | variables
        command = [sys.executable, ".ci/full", *words]
        done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, code, done.stdout + done.stderr)
        return done.stdout

    def assert_table(self, text: str, *statuses: str) -> None:
        rows = text.rpartition("=== stages")[2].splitlines()[1:]
        self.assertEqual(tuple(re.split(r" {2,}", it)[1] for it in rows), statuses, text)

    def due(self, *words: str, **variables: str) -> list[str]:
        return [it.split()[0] for it in self.full("--plan", *words, code=0, **variables).splitlines()]

    def test_a_failure_stops_only_packaging(self) -> None:
        text = self.full(code=1, DO_lint="false; true", DO_sim="try false; echo continued", DO_pack="touch packed")
        self.assert_table(text, "FAILED", "passed", "FAILED", "passed", "skipped")
        self.assertFalse(Path("packed").exists())
        self.assertIn("continued", next(Path("target/full").glob("*/sim.log")).read_text())
        shutil.rmtree("target")
        self.assert_table(self.full(DO_soak="false"), *["passed"] * 5)
        self.assertEqual(self.due(), ["audit"])
        self.assertEqual(self.due(SIMULATION_SEEDS="1"), ALL)

    def test_a_committed_pass_counts_in_a_clone_unless_that_has_more_tests(self) -> None:
        self.full()
        commit()
        inputs.output("git", "clone", "--quiet", ".", "../second")
        os.chdir("../second")
        self.assertEqual(self.due(), ["audit"])
        for name in ("compat", "tools", "vectors"):
            append(f"../shared/{name}/file")
        self.assertEqual(self.due(), ALL)
        self.full()
        shutil.rmtree("../shared")
        self.assertEqual(self.due(), ["audit"])

    def test_a_skip_is_listed_and_is_no_pass(self) -> None:
        text = self.full("checks", code=1, DO_lint="echo SKIPPED lint: offline; exit 77", DO_audit="exit 77")
        self.assert_table(text, "skipped", "FAILED")
        self.assertEqual(self.due(), ALL)

    def test_an_edit_changes_only_the_stages_that_read_it(self) -> None:
        before = inputs.stages()
        for path, text, expected in [
            ("docs/page", "\n", ["lint"]),
            ("base/src/lib.rs", "\n", ["sim", "soak-long", "pack"]),
            ("base/tests/new.rs", "\n", ["pack"]),
            ("mock/src/lib.rs", "\n", ["sim"]),
            (".ci/full-stages", "helper() { false; }\n", ["lint", "sim"]),
            ("unknown", "\n", ALL),
        ]:
            append(path, text)
            after = inputs.stages()
            self.assertEqual([it for it in ALL if before[it].key != after[it].key], expected, path)
            before = after

    def test_edits_during_a_run_void_the_passes_that_they_affect(self) -> None:
        undone = "echo edit >mock/src/lib.rs; echo >mock/src/lib.rs"
        text = self.full(code=1, DO_sim=undone, DO_soak="echo >>docs/page")
        self.assert_table(text, "outdated", "passed", "outdated", "passed", "skipped")
        self.assertEqual(self.due(), ["lint", "audit", "sim", "pack"])

    def test_a_fix_repeats_only_searches_in_virtual_time(self) -> None:
        self.full("searches")
        append("app/src/lib.rs")
        commit()
        self.assertEqual(self.due("--last-feature", "HEAD~"), ["lint", "audit", "sim", "pack"])
        self.assertEqual(self.due("--last-feature", "HEAD"), ALL)
        self.full("soak", code=1, DO_soak="false")
        self.assertEqual(self.due("--last-feature", "HEAD~"), ALL)

    def test_searches_take_new_seeds_and_a_failing_one_erases_the_pass(self) -> None:
        show = 'echo "got ${SYNOD_TEST_SEED:-none}"'
        first, second = (re.findall(r"got (\d+)", self.full("sim", DO_sim=show)) for _ in range(2))
        self.assertNotEqual(first, second)
        text = self.full("lint", "sim", code=1, SYNOD_TEST_SEED="7", DO_lint=show, DO_sim=f"{show}; false")
        self.assertEqual(re.findall(r"got (\w+)", text), ["none", "7"])
        self.assertIn("SYNOD_TEST_SEED=7 .ci/full sim", text)
        self.assertIn("sim", self.due())
        self.assertIn("got 7\n", self.full("sim", DO_sim=show))

    def test_an_interrupted_run_prints_its_table(self) -> None:
        text = self.full("checks", code=143, DO_audit="kill $PPID")
        self.assert_table(text, "passed", "not run")


class Table(unittest.TestCase):
    def test_rows_match_the_functions_and_files(self) -> None:
        os.chdir(ROOT)
        tree, stages = inputs.Tree(), inputs.stages().values()
        rules = {rule for row in inputs.table() for rule in row[2:]}
        self.assertEqual({it for it in rules if not tree.matching(it)}, {"everything", "always"})
        functions = inputs.output(*inputs.shell("compgen -A function stage_")).split()
        self.assertCountEqual(functions, [it.function for it in stages])
        groups = [it.group for it in stages]
        self.assertEqual(groups, sorted(groups, key=["checks", "searches", "packaging"].index))

    def test_a_stage_has_the_python_modules_that_it_imports(self) -> None:
        os.chdir(ROOT)
        stages = inputs.stages()
        scripts = [it for it in stages["gate"].files if it.endswith(".py")]
        imports = {it: set(re.findall(r"(?m)^(?:from|import) (\w+)", Path(it).read_text())) for it in scripts}
        ours, missing = {Path(it).stem for it in scripts} - sys.stdlib_module_names, []
        for stage in stages.values():
            present = imports.keys() & stage.files.keys()
            absent = ours - {Path(it).stem for it in present}
            missing += [f"{stage.name}: {it} imports {name}" for it in present for name in imports[it] & absent]
        self.assertFalse(missing)


if __name__ == "__main__":
    # In a git hook, these would point the tests at the real repository.
    for variable in inputs.output("git", "rev-parse", "--local-env-vars").split():
        os.environ.pop(variable, None)
    unittest.main()
