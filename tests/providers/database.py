"""The PostgreSQL example, deployed with a bucket, and `psql` through `synod connect` and two gateways."""

import itertools
import os
import statistics
import threading
import time
from pathlib import Path

import gateway
from applications import address, connected, holder, write_notes
from harness import postgres, seaweedfs
from harness.application import ENGINE
from harness.tools import ROOT, CommandFailed, run, say, until
from rehearsal import Site

FAILOVERS = 20
PASSWORD = "the-password"
PSQL_17 = ROOT / "target/psql17/bin/psql"


class Writer:
    """Inserts one row with each run of `psql`."""

    def __init__(self) -> None:
        # The time of each acknowledged row.
        self.rows: dict[int, float] = {}
        self.is_done = False
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        for number in itertools.takewhile(lambda _: not self.is_done, itertools.count()):
            try:
                sql(f"insert into rows values ({number})")
                self.rows[number] = time.monotonic()
            except CommandFailed:
                pass
            time.sleep(0.1)

    def await_row(self) -> None:
        wanted = len(self.rows) + 2
        until("a new row", lambda: len(self.rows) >= wanted)

    def longest_pause_s(self, since: float) -> float:
        return max(later - it for it, later in itertools.pairwise(list(self.rows.values())) if later > since)


def sql(statement: str) -> str:
    return run(postgres.programs() / "psql", "-XAtq", "-h127.0.0.1", "-Upostgres", "-c", statement)


def failovers(site: Site) -> None:
    assert PSQL_17.exists(), f"{PSQL_17} does not exist. `.ci/release providers-dstack` installs it"
    os.environ["PATH"] += f":{ROOT}/target/seaweedfs/bin"
    text = (ROOT / "examples/postgres/compose.yaml").read_text()
    pinned = text.replace("postgres:17", f"postgres:17@sha256:{'c' * 64}")
    Path("db.yaml").write_text(f"{pinned}x-synod:\n  engine: {ENGINE}\n")
    Path("db.env").write_text(f"POSTGRES_PASSWORD={PASSWORD}\n")
    Path("bucket.key").write_text(f"{seaweedfs.KEY_ID}:{seaweedfs.SECRET}")
    url = f"https://rpc1.test:{gateway.BUCKET_PORT}/{seaweedfs.NAME}"
    table = {"compose": "db.yaml", "variables": "db.env", "hosts": [1, 2], "quota": "256MiB", "bucket": url}
    site.applications["db"] = table | {"bucket-credentials": "file:bucket.key", "bucket-ca": "rpc-ca.pem"}
    site.applications["notes"] = write_notes(site) | {"hosts": [1]}
    with seaweedfs.bucket(has_tls=False) as bucket:
        site.fleet.gateway.bucket_port = bucket.port
        site.deploy()
        with connected("db"):
            sql("create table rows (id int primary key)")
            _check_stock_psql(site)
        _check_other_application_is_refused(site)
        with connected("db"):
            _fail_over(site)


def _check_stock_psql(site: Site) -> None:
    host = f"{address('db')['app_id'][2:]}-5432s.{holder(site, 'db').host.gateway}"
    url = f"postgresql://postgres:{PASSWORD}@{host}:443/postgres?sslnegotiation=direct&sslmode=verify-ca"
    assert run(PSQL_17, "-XAtc", "select count(*) from rows", f"{url}&sslrootcert=deploy/apps/db/ca.pem") == "0"
    refusal = run(PSQL_17, "-Xc", "select", f"{url}&sslrootcert=deploy/apps/notes/ca.pem", code=2, with_errors=True)
    # The rest of the text depends on the release of OpenSSL.
    assert "SSL error" in refusal, refusal


def _check_other_application_is_refused(site: Site) -> None:
    """A gateway leads the clients of one application to another one of the same KMS."""
    own, serving = address("notes"), holder(site, "db")
    site.fleet.gateway.register("0" * 40, own["app_id"][2:], "gateway3.test", serving.address)
    flags = [f"--app-id={own['app_id']}", f"--kms-root={own['kms_roots'][0]}", "--gateway=gateway3.test"]
    with connected(*flags, "--port=5432", "--timeout=2s") as log:
        run(postgres.programs() / "psql", "-h127.0.0.1", "-Upostgres", "-cselect", code=2)
        assert "belongs to another application" in log.read_text(), log.read_text()


def _fail_over(site: Site) -> None:
    """Every other host also falls silent, so that nothing resets its connections."""
    writer, pauses = Writer(), {"a kill": [], "a silent power cut": []}
    for fault in itertools.islice(itertools.cycle(pauses), FAILOVERS):
        cvm = holder(site, "db")
        writer.await_row()
        began = time.monotonic()
        cvm.set_link("up" if fault == "a kill" else "down")
        cvm.power_off()
        writer.await_row()
        pauses[fault].append(writer.longest_pause_s(began))
        cvm.set_link("up")
        cvm.start()
    writer.is_done = True
    writer.thread.join()
    lost = writer.rows.keys() - set(map(int, sql("select id from rows").split()))
    assert not lost, f"acknowledged rows are lost: {sorted(lost)}"
    say(f"{len(writer.rows)} rows were acknowledged over {FAILOVERS} failovers, and none is lost")
    for fault, seconds in pauses.items():
        say(f"pause after {fault}: median {statistics.median(seconds):.1f} s, longest {max(seconds):.1f} s")
