"""Rehearses docs/start/production.md on the simulator, as its last section says, with the page's own application."""

import os
import re
import shutil
from pathlib import Path

import images
import simulated
from harness.guide import Reader, page_file
from harness.tools import SYNOD, run, until
from machine import TIMEOUT_S, report

PAGE = "docs/start/production.md"
# The rehearsal leaves the keystore out.
SYNOD_FUNCTION = f"""synod() {{
  local words=()
  for it; do [[ $it = --keystore || $it = owner.json ]] || words+=("$it"); done
  {SYNOD} "${{words[@]}}"
}}"""


def describe(reader):
    compose = page_file(PAGE, "compose.yaml").replace("0xYOUR_ADDRESS", simulated.OWNER)
    Path("compose.yaml").write_text(compose.replace("registry.example/orders:1", images.pull(images.example("orders"))))
    reader.follow("POSTGRES_PASSWORD")
    reader.run("synod deploy --init simulator")
    with Path("deploy.toml").open("a") as file:
        file.write(page_file(PAGE, "rehearsal.toml"))


def lose_everything(reader):
    earlier = reader.backups()
    # A snapshot is a checkpoint too, so the bucket has every order.
    reader.run("synod app snapshot shop")
    until("a backup", lambda: reader.backups() - earlier, timeout_s=TIMEOUT_S, every_s=2)
    for cvm in Path("deploy/simulator/vms").iterdir():
        shutil.rmtree(cvm)
    # The simulator stops them one by one, and `--absent` gives up no CVM that still answers.
    until("the nodes to stop", lambda: "--data-dir=simulator/vms/" not in run("ps", "-eww", "-o", "args"), TIMEOUT_S)
    until("the copies to stop", lambda: not run("docker", "ps", "--quiet", "--filter=name=synod-shop"), TIMEOUT_S)


def rehearse(reader):
    describe(reader)
    (reader.environment["URL"],) = re.findall(r"(?m)^port 8000 +(\S+)\n\Z", reader.follow("synod deploy"))
    report("the application is deployed")
    for word in ("synod verify", "-d tea", "pg_dump"):
        reader.follow(word)
    dump = Path("shop.sql").read_bytes()
    assert b"\tmilk\n" in dump and b"\r" not in dump, dump
    assert "schema-sql has changed" in reader.follow("DROP COLUMN")
    reader.follow("curl")
    report("the failed upgrade is taken back")
    reader.environment["N"] = re.findall(r"took snapshot (\d+)", reader.follow("DELETE FROM"))[0]
    reader.follow("app restore")
    report("the mistake is undone")
    lose_everything(reader)
    reader.follow("--restore")
    reader.choose_newest_data()
    reader.follow("app approve")
    reader.follow("curl")
    reader.check_all_were_run()


def check(folder):
    for image in (images.ENGINE, "postgres:17"):
        images.pull(image)
    earlier = Path.cwd()
    os.chdir(folder)
    try:
        rehearse(Reader("tests/docker/guide.py", [PAGE], SYNOD_FUNCTION, folder / "guide.log", 2 * TIMEOUT_S))
    finally:
        os.chdir(earlier)
        simulated.Deployment(folder, 0).remove()
