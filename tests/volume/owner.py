"""What only the owner can do: restore a snapshot, restore after the loss of the cluster, and delete."""

import contextlib
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path
from unittest import mock

import clusters
import guarded
import postgres
import seaweedfs
from guarded_postgres import Database, client, run, sql
from lab import EAGER, FENCED, MISMATCH, NEEDS_APPROVAL, OTHER_KEY, OWNER, OWNER_KEY, approval, contents, lab, synod

# The collector keeps a pack for a backup that is this much older.
BACKUP_SLACK_S = 120


def a_dropped_table_returns_from_a_snapshot() -> None:
    with seaweedfs.bucket() as bucket, lab() as it:
        database = Database(it.machines, "snapshots", [*bucket.flags, "--publish"])
        first = database.start("--snapshot-interval", "2s", "--keep-snapshots", 100).ready()
        standby = database.start()
        sql([first.port], "CREATE TABLE orders AS SELECT generate_series(1, 10000) AS n")
        created = time.time()

        def is_published() -> bool:
            sql([first.port], "SELECT txid_current()")
            volumes = clusters.request(it.cluster.leader(), "/volumes")["volumes"]
            shown = [(v["name"], v["holder"], v["standbys"], v["size_bytes"] > 10 << 20) for v in volumes]
            is_shown = shown == [("snapshots", first.name, [standby.name], True)]
            return is_shown and volumes[0]["last_snapshot"] > created + 1

        clusters.wait_for("the console to show a new snapshot", is_published)
        listing = it.machines.start("snapshots", [], *bucket.flags, "--snapshots").ends(0)
        number = listing.lines[-1].split()[0]
        sql([first.port], "DROP TABLE orders")
        standby.copy.kill()
        first.stop()

        files = it.machines.export("snapshots", *bucket.flags, "--snapshot", number)
        single = [
            "runuser",
            "-u",
            "postgres",
            "--",
            postgres.tools() / "postgres",
            "--single",
            "-D",
            "data",
            "postgres",
        ]
        (files / "data/postmaster.pid").unlink()
        shutil.chown(files, "postgres")
        exported = subprocess.run(
            single, cwd=files, input="SELECT sum(n) FROM orders", text=True, capture_output=True, check=True
        )
        assert '"50005000"' in exported.stdout, exported

        restore = ["--restore", number]

        def request_restore(*options: object) -> guarded.Copy:
            """Without a health port, guard exits when it refuses."""
            return it.machines.start("snapshots", ["true"], *bucket.flags, *restore, *options)

        ownerless = request_restore().ends(NEEDS_APPROVAL)
        assert "--owner" in ownerless.lines[-1], ownerless.lines
        refused = request_restore("--owner", OWNER)
        request_restore(*approval(refused, OTHER_KEY)).ends(NEEDS_APPROVAL)
        approved = [*restore, *approval(refused)]
        restored = database.start(*approved).ready()
        assert sql([restored.port], "SELECT sum(n) FROM orders", "INSERT INTO orders VALUES (1)") == "50005000"
        restored.copy.kill()
        again = database.start(*approved, "--no-wait").ready()
        assert sql([again.port], "SELECT sum(n) FROM orders") == "50005001", "an approval works once"
        run(client("pg_amcheck", [again.port], "--install-missing"))


def a_restore_needs_only_the_health_port() -> None:
    def restoring(number: int) -> tuple[guarded.Copy, str]:
        program = ["sh", "-c", "ls; exec cat"]
        copy = it.start(program, "--health=127.0.0.1:0", "--owner", OWNER, "--restore", number)
        return copy, clusters.wait_for("the reason", lambda: blocked_by(copy))

    with lab() as it:
        copy = it.mount(*EAGER)
        it.store(copy, "file", contents("file"))
        wanted = it.snapshots()[-1]
        (copy.folder / "file").unlink()
        copy.stop()
        copy, listing = restoring(999_999)
        assert f"  {wanted} from " in listing, listing
        copy.kill()
        copy, question = restoring(wanted)
        line = next(line for line in question.splitlines() if "Synod guard approval:" in line).strip()
        signature = synod("guard", "approve", line, SYNOD_KEY=OWNER_KEY)
        urllib.request.urlopen(f"{health_url(copy)}/approval", signature.encode()).close()
        copy.says("is replicated")
        assert (copy.folder / "file").read_bytes() == contents("file")


def a_standby_with_the_wrong_bucket_is_blocked() -> None:
    with lab() as it:
        it.store(it.mount(*EAGER), "file", contents("file"))
        it.bucket = it.machines.empty("other")
        standby = it.start(["true"], "--health=127.0.0.1:0")
        assert "--bucket" in clusters.wait_for("the reason", lambda: blocked_by(standby))


def health_url(copy: guarded.Copy) -> str:
    return "http://" + copy.says("health and metrics").split("http://")[1]


def blocked_by(copy: guarded.Copy) -> str:
    try:
        urllib.request.urlopen(f"{health_url(copy)}/health").close()
    except urllib.error.HTTPError as error:
        return error.read().decode().partition("blocked\n")[2]
    return ""


def a_deletion_needs_the_owner_and_keeps_the_counter() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        it.store(copy, "file", contents("file"))
        it.start([], "--delete", "--owner", OWNER).ends(FENCED)
        copy.stop()
        it.start([], "--delete").ends(NEEDS_APPROVAL).says("--owner")
        refused = it.start([], "--delete", "--owner", OWNER)
        it.start([], "--delete", *approval(refused, OTHER_KEY)).ends(NEEDS_APPROVAL)
        assert it.export() == {"file": contents("file")}
        it.start([], "--delete", *approval(refused)).ends(0)
        assert not [path for path in it.bucket.rglob("*") if path.is_file()]
        it.start(["true"], folder=copy.folder).ends(MISMATCH).says("deleted")
        it.start([], "--export").ends(MISMATCH).says("deleted")


def lose_cluster(cluster: clusters.Cluster, backup: Path | None = None) -> None:
    """Deletes the log of every node, and recovers."""
    homes = {node: guarded.data_of(cluster) / f"node{node}" for node in (1, 2, 3)}

    def works(*words: object) -> bool:
        with contextlib.suppress(subprocess.CalledProcessError):
            synod(*words)
            return True
        return False

    def has_recovered() -> bool:
        for home in homes.values():
            works("recover", "--yes", "--data-dir", home)
        return clusters.request(cluster.ports[0], "/status").get("recoveries") == 1

    for node in homes:
        cluster.experiment(f"kill {node}")
    for node, home in homes.items():
        shutil.rmtree(home / "log")
        cluster.experiment(f"start {node}")
    if backup:
        clusters.wait_for("the restore", lambda: works("snapshot", "restore", "--yes", backup, "--data-dir", homes[1]))
        clusters.wait_for("its log", lambda: clusters.request(cluster.ports[0], "/status")["log"]["begins"] > 1)
    clusters.wait_for("the recovery", has_recovered)
    for port in cluster.ports:
        clusters.wait_for("a node", lambda port=port: clusters.request(port, "/counter?consistency=linearizable"))


def the_bucket_restores_a_directory_after_the_loss_of_the_cluster() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        it.store(copy, "file", contents("file"))
        (root,) = it.bucket.glob("*/*/*/root")
        stored = root.read_bytes()
        it.store(copy, "later", contents("later"))
        clusters.wait_for("a new root", lambda: root.read_bytes() != stored)
        copy.kill()
        lose_cluster(it.cluster)
        it.start(["true"]).ends(NEEDS_APPROVAL)
        it.mount("--restore=bucket", *approval(it.start(["true"], "--restore=bucket", "--owner", OWNER))).stop()
        assert it.export()["file"] == contents("file")


def the_owner_chooses_among_the_roots_in_the_bucket() -> None:
    with lab() as it:
        copy = it.mount(*EAGER)
        it.store(copy, "file", contents("file"))
        (root,) = it.bucket.glob("*/*/*/root")
        stored = root.read_bytes()
        (copy.folder / "file").chmod(0o600)
        clusters.wait_for("a new root", lambda: root.read_bytes() != stored)
        copy.kill()
        lose_cluster(it.cluster)
        # The owner first approves an empty directory by mistake. Its root is then the newest.
        copy = it.mount(*EAGER, *approval(it.start(["true"], "--owner", OWNER)))
        (copy.folder / "mistake").touch()
        clusters.wait_for("a second root", lambda: len(list(it.bucket.glob("*/*/*/root"))) == 2)
        copy.stop()

        refused = it.start(["true"], "--restore=bucket", "--owner", OWNER).ends(NEEDS_APPROVAL)
        assert sum("Synod guard approval:" in line for line in refused.lines) == 2, refused.lines
        line = refused.says("Synod guard approval:", refused.lines.index(refused.says("1024 KiB")))
        signature = synod("guard", "approve", line.strip(), SYNOD_KEY=OWNER_KEY)
        it.mount("--restore=bucket", "--owner", OWNER, "--approval", signature).stop()
        assert it.export() == {"file": contents("file")}


def a_restored_backup_finds_its_packs_after_the_collector_has_run() -> None:
    collects = ["--keep-snapshots=0", "--keep-daily=0", "--keep-garbage=1s"]
    with (
        clusters.scratch("backups-") as backups,
        mock.patch.dict("os.environ", SYNOD_BACKUP_TO=str(backups)),
        lab() as it,
    ):
        copy = it.mount(*collects)
        (copy.folder / "file").write_bytes(saved := contents("saved", 12 << 20))
        # A new leader finds no backup, and takes one. The next is due in an hour.
        clusters.wait_for("the first backup", lambda: list(backups.rglob("*.backup")))[0].unlink()
        node = it.cluster.ports.index(it.cluster.leader()) + 1
        it.cluster.experiment(f"kill {node}")
        it.cluster.experiment(f"start {node}")
        backup = min(clusters.wait_for("a backup", lambda: list(backups.rglob("*.backup"))))
        saved_at, needed = time.time(), it.packs()
        assert needed

        (copy.folder / "file").write_bytes(contents("later", len(saved)))
        time.sleep(max(0, saved_at + BACKUP_SLACK_S - time.time()))
        seen = set()

        def has_collected() -> bool:
            (copy.folder / "file").write_bytes(contents(str(len(seen)), len(saved)))
            seen.update(it.packs())
            return bool(seen - it.packs())

        clusters.wait_for("the collector", has_collected)
        copy.kill()
        lose_cluster(it.cluster, backup)
        copy = it.mount("--no-wait", *approval(it.start(["true"], "--no-wait", "--owner", OWNER)))
        assert (copy.folder / "file").read_bytes() == saved


TESTS = [
    a_dropped_table_returns_from_a_snapshot,
    a_restore_needs_only_the_health_port,
    a_standby_with_the_wrong_bucket_is_blocked,
    a_deletion_needs_the_owner_and_keeps_the_counter,
    the_bucket_restores_a_directory_after_the_loss_of_the_cluster,
    the_owner_chooses_among_the_roots_in_the_bucket,
    a_restored_backup_finds_its_packs_after_the_collector_has_run,
]
