"""pgbench runs while PostgreSQL is killed, moved and failed over, and while Synod's leader and the bucket fail."""

import collections
import os
import random
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

from harness import clusters, guarded, postgres, seaweedfs, tools
from harness.guarded import FENCED
from harness.postgres import READY, Database, Machine, client, sql
from harness.tools import until
from proxy import Damage, Proxy, proxy

# With their weights. Each is a method of Trial.
KINDS = {
    "kill_backend": 2,
    "kill_postgres": 3,
    "reboot": 4,
    "kill_during_recovery": 2,
    "move": 4,
    "fail_over": 3,
    "pause_machine": 1,
    "kill_leader": 1,
    "freeze_bucket": 2,
    "restart_bucket": 1,
    "fail_over_without_bucket": 1,
    "fail_over_to_missing_packs": 1,
    "fail_over_to_altered_packs": 1,
    "fail_over_to_refused_packs": 1,
}
CLIENTS, TRANSACTIONS_PER_S = 4, 200
AMCHECK_INTERVAL = 50
# Checkpoints, snapshots and the collector all run between the faults.
OPTIONS = ["--snapshot-interval=20s", "--keep-snapshots=2", "--keep-daily=0", "--keep-garbage=5s"]
# A small cache makes PostgreSQL write its pages early.
SETTINGS = {"shared_buffers": "4MB", "max_wal_size": "48MB", "min_wal_size": "32MB"}
# pgbench's own transaction at scale 1. Each client also numbers its transactions, and pgbench logs each commit.
SCRIPT = r"""\set aid random(1, 100000)
\set tid random(1, 10)
\set delta random(-5000, 5000)
\set n :n + 1
BEGIN;
UPDATE pgbench_accounts SET abalance = abalance + :delta WHERE aid = :aid;
SELECT abalance FROM pgbench_accounts WHERE aid = :aid;
UPDATE pgbench_tellers SET tbalance = tbalance + :delta WHERE tid = :tid;
UPDATE pgbench_branches SET bbalance = bbalance + :delta WHERE bid = 1;
INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (:tid, 1, :aid, :delta, CURRENT_TIMESTAMP);
INSERT INTO numbers VALUES (:round, :client_id, :n, :delta);
END;
"""
TABLE = "CREATE TABLE numbers (round int, client int, n int, delta int, PRIMARY KEY (round, client, n))"
SUMS = """SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
    (SELECT sum(bbalance) FROM pgbench_branches), (SELECT sum(delta) FROM pgbench_history), sum(delta) FROM numbers"""
PROGRESS = """DO $$ DECLARE goal int := (SELECT count(*) + {count} FROM numbers WHERE round = {round}); BEGIN
    WHILE (SELECT count(*) FROM numbers WHERE round = {round}) < goal LOOP PERFORM pg_sleep(0.02); END LOOP; END $$"""
DAMAGE = re.compile("PANIC|invalid page|verification failed|Input/output error|missing or damaged|panicked")
# A killed guard takes its mount with it, and PostgreSQL may notice that before the kernel has killed it too.
LOST_MOUNT = re.compile("Transport endpoint is not connected|Software caused connection abort")


class Trial:
    """A round is one run of pgbench, which ends when it loses its connections."""

    def __init__(self, cluster: clusters.Cluster, database: Database, path: Proxy, seed: int) -> None:
        self.cluster, self.database, self.bucket, self.random = cluster, database, path.bucket, random.Random(seed)
        # The same database, for copies that reach the bucket through the proxy.
        self.path, self.proxied = path, Database(database.machines, database.name, [*path.flags, *OPTIONS], **SETTINGS)
        self.logs = database.machines.empty("pgbench")
        (self.logs / "script").write_text(SCRIPT)
        self.round, self.acknowledged = 0, 0
        # For each round and client, the transactions that the first check found, and their sum.
        self.found: dict[tuple[int, int], tuple[int, int]] = {}
        self.holder = database.start().ready()
        # What the clients try.
        self.ports = [self.holder.port]
        tools.run(*client("pgbench", self.ports, "--initialize", "--quiet"))
        sql(self.ports, TABLE, "CREATE EXTENSION amcheck")
        self.begin_round()

    def begin_round(self) -> None:
        self.round += 1
        options = ["--client", CLIENTS, "--rate", TRANSACTIONS_PER_S, "--time", 86_400, "--no-vacuum"]
        options += ["--file", self.logs / "script", "--define=n=0", f"--define=round={self.round}"]
        command = client("pgbench", self.ports, *options, "--log", "--log-prefix", self.logs / str(self.round))
        self.pgbench = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        self.commits()

    def commits(self) -> None:
        progress = PROGRESS.format(count=self.random.randint(20, 150), round=self.round)
        sql(self.ports, progress, timeout_s=tools.WAIT_S)
        assert self.pgbench.poll() is None, self.pgbench.communicate()

    def end_round(self) -> None:
        _, errors = self.pgbench.communicate(timeout=tools.WAIT_S)
        assert all(LOST_MOUNT.search(line) for line in errors.splitlines() if "ERROR" in line), errors
        lines = (self.logs / f"{self.round}.{self.pgbench.pid}").read_text().splitlines()
        logged = collections.Counter(int(line.split()[0]) for line in lines)
        found = {}
        for row in sql(
            self.ports, "SELECT round, client, count(*), max(n), sum(delta) FROM numbers GROUP BY 1, 2"
        ).split():
            round_, client_, count, last, total = map(int, row.split("|"))
            assert count == last, f"A transaction is missing before a later one: {row}"
            found[round_, client_] = (count, total)
        for number in range(CLIENTS):
            count, _ = found.get((self.round, number), (0, 0))
            assert count - logged[number] in (0, 1), f"Client {number} logged {logged[number]} commits; {count} remain."
        earlier = {key: value for key, value in found.items() if key[0] != self.round}
        assert earlier == self.found, f"Earlier rounds have changed: {earlier.items() ^ self.found.items()}"
        assert len(set((sums := sql(self.ports, SUMS)).split("|"))) == 1, f"The balances differ: {sums}"
        self.found, self.acknowledged = found, self.acknowledged + len(lines)

    def replace(self, new: Machine) -> None:
        old, self.holder = self.holder, new.ready()
        self.ports = [old.port, new.port]
        if old.copy.folder != new.copy.folder:
            shutil.rmtree(old.copy.folder)
        self.end_round()
        self.begin_round()

    def standby(self) -> Machine:
        standby = self.database.start()
        standby.copy.says("standby")
        self.commits()
        return standby

    def checkpointer(self) -> int:
        return next(pid for pid in tools.descendants(self.holder.guard) if "checkpointer" in read_title(pid))

    def kill_backend(self) -> None:
        """PostgreSQL recovers on the same mount, which still has its unsynced writes."""
        start = len(self.holder.copy.lines)
        os.kill(self.checkpointer(), signal.SIGKILL)
        self.holder.copy.says(READY, start)
        self.end_round()
        self.begin_round()

    def kill_postgres(self) -> None:
        (keeper,) = tools.children(self.holder.guard)
        os.kill(tools.children(keeper)[0], signal.SIGKILL)
        self.holder.copy.ends(128 + signal.SIGKILL)
        self.replace(self.database.start(folder=self.holder.copy.folder))

    def reboot(self) -> None:
        self.holder.copy.kill()
        self.replace(self.database.start("--no-wait", folder=self.holder.copy.folder))

    def kill_during_recovery(self) -> None:
        self.holder.copy.kill()
        short = self.database.start("--no-wait")
        short.copy.says(self.random.choice(["is replicated", "automatic recovery", "checkpoint starting"]))
        time.sleep(self.random.uniform(0, 0.1))
        short.copy.kill()
        shutil.rmtree(short.copy.folder)
        # This disk has a stale cache.
        self.replace(self.database.start("--no-wait", folder=self.holder.copy.folder))

    def move(self) -> None:
        """A machine with an empty disk fences the one that still runs."""
        new = self.database.start("--no-wait")
        self.holder.copy.ends(FENCED)
        self.replace(new)

    def fail_over(self) -> None:
        standby = self.standby()
        self.holder.copy.kill()
        self.replace(standby)

    def pause_machine(self) -> None:
        standby = self.standby()
        self.holder.signal(signal.SIGSTOP)
        standby.ready()
        self.holder.signal(signal.SIGCONT)
        self.holder.copy.ends(FENCED)
        self.replace(standby)

    def kill_leader(self) -> None:
        port = self.cluster.leader()
        node = self.cluster.ports.index(port) + 1
        self.cluster.experiment(f"kill {node}")
        self.commits()
        self.cluster.experiment(f"start {node}")
        self.cluster.await_voters()

    def freeze_bucket(self) -> None:
        """A bulk write fills the log, and has to wait."""
        self.bucket.process.send_signal(signal.SIGSTOP)
        # The message adds 20 MB to the WAL, which is more than the quota.
        message = "SELECT pg_logical_emit_message(true, '', repeat('x', 20000000))"
        with subprocess.Popen(client("psql", self.ports, "-Xc", message), stdout=subprocess.DEVNULL) as bulk:
            try:
                time.sleep(self.random.uniform(1, 3))
                assert bulk.poll() is None, "The write did not wait for the bucket."
            finally:
                self.bucket.process.send_signal(signal.SIGCONT)
        assert bulk.returncode == 0
        self.commits()

    def restart_bucket(self) -> None:
        failures = self.holder.metric("bucket_failures_total")
        self.bucket.kill()
        until("a failed request", lambda: self.holder.metric("bucket_failures_total") > failures)
        self.bucket.start()
        self.bucket.wait()
        self.commits()

    def fail_over_without_bucket(self) -> None:
        """The log has writes that no pack has."""
        standby = self.standby()
        self.bucket.kill()
        time.sleep(self.random.uniform(0, 1))
        self.holder.copy.kill()
        standby.copy.says("the bucket has failed")
        self.bucket.start()
        self.replace(standby)

    def fail_over_to_damage(self, fault: str) -> None:
        """The recovery needs WAL that is unreadable for a while, and that acknowledged transactions follow."""
        # PostgreSQL must make no checkpoint after the damaged WAL. The stop must not catch it with a lock.
        sql(self.ports, "CHECKPOINT")
        os.kill(self.checkpointer(), signal.SIGSTOP)
        # Each message is larger than the volume's log. The first moves the other files' writes into earlier packs.
        message = "SELECT pg_logical_emit_message(true, '', repeat('x', 10000000))"
        sql(self.ports, message, timeout_s=tools.WAIT_S)
        # Guard dates its packs with a clock that it reads every second.
        since_s = int(time.time()) - 1
        sql(self.ports, message, timeout_s=tools.WAIT_S)
        self.commits()
        self.path.damage = Damage(fault, since_s)
        standby = self.proxied.start()
        standby.copy.says("standby")
        self.holder.copy.kill()

        def serves() -> bool:
            return any(READY in line for line in standby.copy.lines)

        until("the recovery", lambda: serves() or f": {fault}" in standby.copy.request("/health")[1])
        assert not serves(), "PostgreSQL serves without a part of its WAL."
        self.path.damage = None
        self.replace(standby)

    def fail_over_to_missing_packs(self) -> None:
        self.fail_over_to_damage("missing")

    def fail_over_to_altered_packs(self) -> None:
        self.fail_over_to_damage("altered")

    def fail_over_to_refused_packs(self) -> None:
        self.fail_over_to_damage("refused")

    def amcheck(self) -> None:
        tools.run(*client("pg_amcheck", self.ports, "--heapallindexed", "--parent-check"))

    def finish(self) -> None:
        self.holder.stop()
        self.holder = self.database.start().ready()
        self.ports = [self.holder.port]
        self.end_round()
        self.amcheck()
        self.holder.stop()
        files = self.database.machines.export(self.database.name, *self.bucket.flags)
        tools.run(postgres.programs() / "pg_checksums", "--check", files / "data")


def read_title(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:
        return ""


def run(seed: int, count: int) -> None:
    kinds = list(KINDS) + random.Random(seed).choices(list(KINDS), list(KINDS.values()), k=max(0, count - len(KINDS)))
    with (
        seaweedfs.bucket() as bucket,
        proxy(bucket) as path,
        clusters.synod("--apps", 1) as cluster,
        guarded.machines(cluster) as machines,
    ):
        try:
            trial = Trial(cluster, Database(machines, "faults", [*bucket.flags, *OPTIONS], **SETTINGS), path, seed)
            for number, kind in enumerate(kinds, 1):
                started = time.monotonic()
                getattr(trial, kind)()
                if number % AMCHECK_INTERVAL == 0:
                    trial.amcheck()
                tools.say(f"  {number} {kind} ({time.monotonic() - started:.1f} s)")
            trial.finish()
            damage = [line for copy in machines.copies for line in copy.lines if DAMAGE.search(line)]
            assert all(map(LOST_MOUNT.search, damage)), damage
        except BaseException:
            for copy in machines.copies[-3:]:
                tools.say("\n".join([f"--- {copy.folder.name}", *copy.lines[-30:]]))
            raise
        tools.say(f"Faults: {dict(collections.Counter(kinds))}")
        tools.say(f"All {trial.acknowledged} acknowledged transactions are there.")
        tools.say(f"The bucket holds {bucket.size_bytes() >> 20} MiB.")
