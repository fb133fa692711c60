"""Follows the production guide on stand-ins for dstack's hosts, and the steps of other pages that need such a cluster.

These hosts have no Docker, so `notes` takes the place of the guide's application. tests/docker/guide.py runs that one.
"""

import os
import re
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import gateway
from applications import address, connected, copies, holder
from guest import Cvm
from harness import guide, seaweedfs
from harness.application import NOTES, ask_notes
from harness.tools import ROOT, Json, toml, until
from rehearsal import TIMEOUT_S, Site

PAGE = "docs/start/production.md"
KV, OPERATE, RECOVER = "docs/store/kv.md", "docs/cluster/operate.md", "docs/cluster/recover.md"
# The site's RPC endpoints have a private CA, and nobody types the keystore's password.
SYNOD_FUNCTION = """synod() {{
  case "$*" in *--keystore*) set -- "$@" --password-file={site}/password ;; esac
  case "$*" in deploy*--keystore*) set -- "$@" --rpc-ca={site}/rpc-ca.pem --timeout={timeout}s ;; esac
  command synod "$@"
}}"""
NODE_HOSTS, COPY_HOSTS, SPARE_HOST = (1, 2, 3, 4), (5, 6), 7


class Reader(guide.Reader):
    def __init__(self, site: Site) -> None:
        prelude = SYNOD_FUNCTION.format(site=site.folder, timeout=TIMEOUT_S)
        pages = [PAGE, KV, OPERATE, RECOVER]
        super().__init__("tests/providers/guide.py", pages, prelude, site.folder / "deploy.log", 2 * TIMEOUT_S)
        self.site = site
        self.environment = {name: it for name, it in site.environment.items() if name != "SYNOD_KEY"}
        self.file: Json = {}

    def enter(self, name: str) -> None:
        (self.site.folder / name).mkdir()
        os.chdir(self.site.folder / name)

    def run(self, command: str) -> str:
        output = super().run(command)
        assert not self.site.fleet.refused_boots, self.site.fleet.refused_boots
        assert not self.site.stand_in.violations, self.site.stand_in.violations
        return output

    def save_file(self) -> None:
        Path("deploy.toml").write_text(toml(self.file))


@contextmanager
def bucket(site: Site) -> Iterator[None]:
    os.environ["PATH"] += f":{ROOT}/target/seaweedfs/bin"
    with seaweedfs.bucket(has_tls=False) as it:
        site.fleet.gateway.bucket_port = it.port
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
    Path("compose.yaml").write_text(NOTES.replace("${GREETING:?}", "${POSTGRES_PASSWORD:?}"))
    reader.follow("POSTGRES_PASSWORD")
    assert "--keystore" in reader.follow("--init")
    Path("bucket.key").touch(0o600)
    Path("bucket.key").write_text(f"{seaweedfs.KEY_ID}:{seaweedfs.SECRET}\n")
    file = tomllib.loads(guide.page_file(PAGE, "deploy.toml"))
    file |= {name: it for name, it in site.keys.items() if name != "backup"}
    url = f"https://rpc1.test:{gateway.BUCKET_PORT}/{seaweedfs.NAME}"
    file["webhook"] = "https://rpc1.test:1/"
    file["backup"] |= {"to": f"{url}/cluster", "ca": "rpc-ca.pem", "interval": "1m"}
    file["app"]["shop"] |= {"bucket": f"{url}/shop", "bucket-ca": "rpc-ca.pem"}
    tables = file["app"]["shop"]["host"]
    tables |= {name: site.node_on(number) for name, number in zip(tables, COPY_HOSTS, strict=True)}
    file["node"] = {str(number): site.node_on(number) for number in NODE_HOSTS}
    file["options"] |= site.options
    reader.file = file
    reader.save_file()


def fail_over(reader: Reader) -> None:
    ask_notes("tea")
    until("a standby", lambda: holder(reader.site, "shop")).power_off()
    assert ask_notes()["notes"] == ["tea"]
    reader.run("synod deploy --keystore owner.json")


def monitor(reader: Reader) -> None:
    reader.follow("synod check")
    reader.follow("prometheus", OPERATE)
    scrape = 'curl -fsS --cacert deploy/ca.pem -u "prometheus:$(cat prometheus.password)"'
    reader.run(f"{scrape} -o metrics $(cut -d, -f1 deploy/endpoints)/metrics && grep -q ^synod_ metrics")
    reader.follow("contract gas")
    reader.follow("--top-up")
    reader.run("synod deploy --plan --rpc-ca=rpc-ca.pem")
    assert "--print" in reader.run("synod app snapshot shop  # exits with 1")


def replace_host(reader: Reader) -> None:
    site = reader.site
    destroy(site, [it for it in site.fleet.cvms if it.host.number == 3])
    site.fleet.hosts[3].is_down = True
    reader.follow("deactivate 3")
    until("the removal", lambda: "synod-3" not in reader.run("synod members"), every_s=2)
    reader.file["node"]["3"] = site.node_on(SPARE_HOST)
    reader.save_file()
    reader.follow("--absent all")


def upgrade(reader: Reader) -> None:
    reader.file["image"] = f"registry.test/synod@sha256:{'f' * 64}"
    reader.save_file()
    # The site's delay is so short that the first run waits for it.
    reader.follow("snapshot save")
    reader.follow("synod upgrade")
    assert all(reader.file["image"] in it.config.compose for it in reader.site.fleet.cvms)


def undo_deletion(reader: Reader) -> None:
    reader.environment["BACKUP"] = "before-upgrade.backup"
    reader.run("etcdctl del /config/ --prefix")
    reader.follow("snapshot undo", RECOVER)
    assert reader.run("etcdctl get /config/colour --print-value-only") == "blue\n"


def lose_everything(reader: Reader) -> None:
    """A backup and then a volume checkpoint reach the bucket first, as they do in any hour of operation."""
    reader.run("tar -czf ../synod-folder.tar.gz .")
    earlier = reader.backups()
    backup = until("a backup", lambda: reader.backups() - earlier, timeout_s=TIMEOUT_S, every_s=2).pop()
    reader.run(f"synod snapshot verify {backup}")
    ask_notes("later")
    reader.run("synod app snapshot shop --keystore owner.json")
    destroy(reader.site, list(reader.site.fleet.cvms))
    Path.cwd().rename(reader.site.folder / "lost")
    reader.enter("second")


def recover(reader: Reader) -> None:
    reader.follow("tar -xzf")
    refusal = reader.run("synod deploy --restore --keystore owner.json  # exits with 1")
    names = ["synod-1", "synod-2", "synod-4", "synod-3-r1", "synod-shop-1", "synod-shop-2"]
    assert re.findall(r"(?m)^  (\S+): ", refusal) == names and "--absent all" in refusal, refusal
    plan = reader.run("synod deploy --plan --restore --absent all --keystore owner.json")
    assert re.findall(r"(?m)^absent +(\S+): ", plan) == names, plan
    assert "needs no --restore" in reader.follow("--restore")
    assert list(address("shop")["given_up"]) == names[-2:]
    status = reader.choose_newest_data()
    assert "unreachable" not in status and "restore the bucket's checkpoint" in status, status
    assert "serves" in reader.follow("app approve")
    assert "given_up" not in address("shop")


def production_guide(site: Site) -> None:
    with bucket(site):
        reader = Reader(site)
        describe(reader)
        for word in ("synod deploy", "synod verify", "tar -czf"):
            reader.follow(word)
        assert len(copies(site, "shop")) == 2
        assert Path("../synod-folder.tar.gz").stat().st_mode & 0o777 == 0o600, "other users can read the secrets"
        with connected("shop"):
            fail_over(reader)
            reader.follow("etcdctl put", KV)
            monitor(reader)
            replace_host(reader)
            upgrade(reader)
            undo_deletion(reader)
            lose_everything(reader)
        recover(reader)
        with connected("shop"):
            assert ask_notes()["notes"] == ["tea", "later"]
        assert reader.run("synod kv get /config/colour").startswith("blue")
    reader.check_all_were_run()
