"""Follows docs/start/production.md: it takes the page's files, types its commands, and compares the output that it shows."""

import os
import pty
import re
import shlex
import subprocess
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import gateway
from applications import address, copies, holder
from guest import Cvm
from harness import seaweedfs
from harness.application import ENGINE
from harness.tools import ROOT, SYNOD, Json, running, toml, until
from rehearsal import TIMEOUT_S, Site

PAGE = (ROOT / "docs/start/production.md").read_text()
MARKER = "<!-- run by tests/providers/guide.py -->"
# The site's RPC endpoints have a private CA, and nobody types the keystore's password.
SYNOD_FUNCTION = """synod() {{
  case "$*" in *--keystore*) set -- "$@" --password-file={site}/password ;; esac
  case "$*" in deploy*--keystore*) set -- "$@" --rpc-ca={site}/rpc-ca.pem --timeout={timeout}s ;; esac
  command synod "$@"
}}"""
# `synod verify` exits with 3 for the simulator's quotes.
SIMULATED = 3


def page_file(name: str) -> str:
    (text,) = re.findall(rf"(?s)<!-- file: {re.escape(name)} -->\n```\w+\n(.*?)```", PAGE)
    return str(text)


def examples() -> Iterator[tuple[list[str], str]]:
    """The commands of each block, and the output that the page shows before the next one."""
    for part in PAGE.split(MARKER)[1:]:
        commands, rest = part.removeprefix("\n```sh\n").split("\n```\n", 1)
        shown = re.search(r"(?s)```console\n(.*?)\n```", rest)
        yield commands.splitlines(), shown[1] if shown else "…"


def shows(shown: str, output: str) -> bool:
    """`…` stands for any text."""
    return bool(re.search(".*".join(re.escape(it.strip("\n")) for it in shown.split("…")), output, re.DOTALL))


class Reader:
    """Types into a terminal, and answers each question with yes."""

    def __init__(self, site: Site) -> None:
        self.site, self.examples = site, examples()
        self.prelude = [SYNOD_FUNCTION.format(site=site.folder, timeout=TIMEOUT_S)]
        self.environment = {name: it for name, it in site.environment.items() if name != "SYNOD_KEY"}
        self.file: Json = {}

    def enter(self, name: str) -> None:
        (self.site.folder / name).mkdir()
        os.chdir(self.site.folder / name)

    def type(self, command: str) -> tuple[int, str]:
        keyboard, terminal = pty.openpty()
        os.write(keyboard, b"y\n" * 4)
        script = "\n".join([*self.prelude, command])
        done = subprocess.run(
            ["bash", "-uc", script],
            env=self.environment,
            stdin=terminal,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=2 * TIMEOUT_S,
            check=False,
        )
        os.close(keyboard)
        os.close(terminal)
        with (self.site.folder / "deploy.log").open("a") as log:
            print(f"$ {command}\n{done.stdout}exit code {done.returncode}", file=log)
        return done.returncode, done.stdout

    def run(self, command: str) -> str:
        named = re.search(r"# exits with (\d+)", command)
        expected = int(named[1]) if named else SIMULATED if command.startswith("synod verify") else 0
        code, output = self.type(command)
        assert code == expected, f"{command}: expected exit code {expected}, found {code}"
        assert not self.site.fleet.refused_boots, self.site.fleet.refused_boots
        assert not self.site.cli.violations, self.site.cli.violations
        if command.startswith("export "):
            names = re.findall(r" ([A-Z_]+)=", command)
            self.environment |= {it: self.type(f"{command}\nprintf %s ${it}")[1] for it in names}
        return output

    def follow(self, word: str) -> str:
        """Runs the page's next block, which must contain `word`."""
        commands, shown = next(self.examples)
        assert word in "\n".join(commands), f"the test expects {word}, but the page goes on with {commands}"
        output = "".join(map(self.run, commands))
        assert shows(shown, output), f"the page shows\n{shown}\nbut the output is\n{output}"
        return output

    def save_file(self) -> None:
        Path("deploy.toml").write_text(toml(self.file))


@contextmanager
def proxy(reader: Reader, command: str) -> Iterator[None]:
    words = [SYNOD, *shlex.split(command)[1:]]
    log = reader.site.folder / "connect.log"
    with log.open("w") as file, running(words, env=reader.environment, stdout=file, stderr=file):
        until("the proxy", lambda: "leads to" in log.read_text())
        yield


def destroy(site: Site, cvms: list[Cvm]) -> None:
    for cvm in cvms:
        cvm.power_off()
        site.fleet.cvms.remove(cvm)


def describe(reader: Reader) -> None:
    """Step 2. The page's settings stay, except for those that name a host, an image, the chain or the bucket."""
    site = reader.site
    site.use_keystore()
    reader.enter("first")
    for path in [site.folder / "owner.json", site.folder / "rpc-ca.pem", *site.folder.glob("host*.token")]:
        Path(path.name).touch(0o600)
        Path(path.name).write_bytes(path.read_bytes())
    compose = page_file("compose.yaml").replace("postgres:17", f"postgres:17@sha256:{'c' * 64}")
    Path("compose.yaml").write_text(f"{compose}x-synod:\n  engine: {ENGINE}\n")
    assert "--keystore" in reader.follow("--init")
    Path("bucket.key").touch(0o600)
    Path("bucket.key").write_text(f"{seaweedfs.KEY_ID}:{seaweedfs.SECRET}\n")
    file = tomllib.loads(page_file("deploy.toml")) | {name: it for name, it in site.keys.items() if name != "backup"}
    url = f"https://rpc1.test:{gateway.BUCKET_PORT}/{seaweedfs.NAME}"
    file["webhook"] = "https://rpc1.test:1/"
    file["backup"] |= {"to": f"{url}/cluster", "ca": "rpc-ca.pem", "interval": "1m"}
    file["app"]["db"] |= {"bucket": f"{url}/db", "bucket-ca": "rpc-ca.pem"}
    file["node"] = {str(number): it for number, it in site.nodes.items()}
    file["options"] |= site.options
    reader.file = file
    reader.save_file()


def fail_over(reader: Reader) -> None:
    cvm = until("a standby", lambda: holder(reader.site, "db"))
    cvm.power_off()
    assert reader.run("psql -Atc 'SELECT item FROM orders'") == "tea\n"
    reader.run("synod deploy --keystore owner.json")


def monitor(reader: Reader) -> None:
    reader.follow("synod check")
    reader.follow("prometheus")
    scrape = 'curl -fsS --cacert deploy/ca.pem -u "prometheus:$(cat prometheus.password)"'
    reader.run(f"{scrape} -o metrics $(cut -d, -f1 deploy/endpoints)/metrics && grep -q ^synod_ metrics")
    reader.follow("contract gas")
    reader.follow("--top-up")
    reader.run("synod deploy --plan --rpc-ca=rpc-ca.pem")
    assert "--print" in reader.run("synod app snapshot db  # exits with 1")


def replace_host(reader: Reader) -> None:
    site = reader.site
    destroy(site, [it for it in site.fleet.cvms if it.host.number == 3])
    site.fleet.hosts[3].is_down = True
    reader.follow("deactivate 3")
    until("the removal", lambda: "synod-3" not in reader.run("synod members"), every_s=2)
    reader.file["node"]["3"] = site.node_on(4)
    reader.save_file()
    reader.follow("--absent all")


def upgrade(reader: Reader) -> str:
    """Returns the number of the snapshot that it has taken."""
    Path("compose.yaml").write_text(Path("compose.yaml").read_text().replace("c" * 64, "b" * 64))
    output = reader.follow("app snapshot db")
    assert all("b" * 64 in it.config.compose for it in copies(reader.site, "db"))
    reader.file["image"] = f"registry.test/synod@sha256:{'f' * 64}"
    reader.save_file()
    # The site's delay is so short that the first run waits for it.
    reader.follow("snapshot save")
    reader.follow("synod upgrade")
    assert all(reader.file["image"] in it.config.compose for it in reader.site.fleet.cvms)
    return str(re.findall(r"took snapshot (\d+)", output)[0])


def lose_everything(reader: Reader) -> None:
    """A backup and then a volume checkpoint reach the bucket first, as they do in any hour of operation."""
    reader.run("tar -czf ../synod-folder.tar.gz .")
    earlier = set(re.findall(r"https://\S+", reader.run("synod snapshot list")))

    def new_backups() -> set[str]:
        return set(re.findall(r"https://\S+", reader.run("synod snapshot list"))) - earlier

    reader.run(f"synod snapshot verify {until('a backup', new_backups, timeout_s=TIMEOUT_S, every_s=2).pop()}")
    reader.run("psql -c 'CREATE TABLE later ()' && synod app snapshot db --keystore owner.json")
    destroy(reader.site, list(reader.site.fleet.cvms))
    Path.cwd().rename(reader.site.folder / "lost")
    reader.enter("second")


def recover(reader: Reader) -> None:
    reader.follow("tar -xzf")
    refusal = reader.run("synod deploy --restore --keystore owner.json  # exits with 1")
    names = ["synod-1", "synod-2", "synod-3-r1", "synod-db-1", "synod-db-2"]
    assert re.findall(r"(?m)^  (\S+): ", refusal) == names and "--absent all" in refusal, refusal
    plan = reader.run("synod deploy --plan --restore --absent all --keystore owner.json")
    assert re.findall(r"(?m)^absent +(\S+): ", plan) == names, plan
    assert "needs no --restore" in reader.follow("--restore")
    assert list(address("db")["given_up"]) == names[3:]
    status = reader.follow("app status")
    assert "unreachable" not in status, status
    reader.environment["CHOICE"] = re.findall(r"(?m)^  (\w{8})  on ", status)[0]
    assert "serves" in reader.follow("synod deploy")
    assert "given_up" not in address("db")


def production_guide(site: Site) -> None:
    os.environ["PATH"] += f":{ROOT}/target/seaweedfs/bin"
    reader = Reader(site)
    with seaweedfs.bucket(has_tls=False) as bucket:
        site.fleet.gateway.bucket_port = bucket.port
        describe(reader)
        reader.follow("synod deploy")
        reader.follow("synod verify")
        reader.follow("tar -czf")
        assert Path("../synod-folder.tar.gz").stat().st_mode & 0o777 == 0o600, "other users can read the secrets"
        (connect,), _ = next(reader.examples)
        with proxy(reader, connect):
            reader.follow("CREATE TABLE")
            fail_over(reader)
            reader.follow("etcdctl put")
            monitor(reader)
            replace_host(reader)
            reader.environment["N"] = upgrade(reader)
            reader.follow("DROP TABLE")
            reader.follow("app restore")
            reader.follow("snapshot undo")
            lose_everything(reader)
        recover(reader)
        with proxy(reader, connect):
            reader.follow("synod check")
            reader.run("psql -c 'TABLE later'")
    assert next(reader.examples, None) is None, "the page has a command that this test does not run"
