"""What only the owner can do: restore a snapshot, and delete."""

import shutil
import subprocess
import time

from harness import clusters, guarded, postgres, seaweedfs
from harness.guarded import FENCED, MISMATCH, NEEDS_APPROVAL
from harness.postgres import Database, client, sql
from harness.tools import OWNER, run, until
from lab import EAGER, OTHER_KEY, approval, contents, lab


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

        until("the console to show a new snapshot", is_published)
        listing = it.machines.start("snapshots", [], *bucket.flags, "--snapshots").ends(0)
        number = listing.lines[-1].split()[0]
        sql([first.port], "DROP TABLE orders")
        it.shows("serving")
        standby.copy.kill()
        first.stop()

        files = it.machines.export("snapshots", *bucket.flags, "--snapshot", number)
        single = ["runuser", "-upostgres", "--", postgres.programs() / "postgres", "--single", "-Ddata", "postgres"]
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
        run(*client("pg_amcheck", [again.port], "--install-missing"))


def a_restore_needs_only_the_health_port() -> None:
    def restoring(number: int) -> tuple[guarded.Copy, str]:
        program = ["sh", "-c", "ls; exec cat"]
        copy = it.start(program, "--health=127.0.0.1:0", "--owner", OWNER, "--restore", number, "--publish")
        return copy, until("the reason", lambda: blocked_by(copy))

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
        signature = guarded.sign(line)
        it.shows("blocked", "volume_not_served")
        copy.approve(signature)
        copy.says("is replicated")
        assert (copy.folder / "file").read_bytes() == contents("file")
        it.shows("serving", "volume_no_standby")


def a_standby_with_the_wrong_bucket_is_blocked() -> None:
    with lab() as it:
        it.store(it.mount(*EAGER, "--publish"), "file", contents("file"))
        it.bucket = it.machines.empty("other")
        standby = it.start(["true"], "--health=127.0.0.1:0", "--publish")
        assert "--bucket" in until("the reason", lambda: blocked_by(standby))
        it.shows("serving", "volume_no_standby")


def blocked_by(copy: guarded.Copy) -> str:
    return copy.request("/health")[1].partition("blocked\n")[2]


def a_deletion_needs_the_owner_and_keeps_the_counter() -> None:
    with lab() as it:
        it.start(["false"], "--publish").ends(1)
        it.shows("down", "volume_not_served")
        copy = it.mount(*EAGER, "--publish")
        it.store(copy, "file", contents("file"))
        it.start([], "--delete", "--owner", OWNER).ends(FENCED)
        copy.stop()
        it.shows("stopped")
        it.start([], "--delete").ends(NEEDS_APPROVAL).says("--owner")
        refused = it.start([], "--delete", "--owner", OWNER)
        it.start([], "--delete", *approval(refused, OTHER_KEY)).ends(NEEDS_APPROVAL)
        assert it.export() == {"file": contents("file")}
        it.start([], "--delete", "--publish", *approval(refused)).ends(0)
        assert clusters.request(it.cluster.leader(), "/volumes") == {"volumes": []}
        assert not [path for path in it.bucket.rglob("*") if path.is_file()]
        it.start(["true"], folder=copy.folder).ends(MISMATCH).says("deleted")
        it.start([], "--export").ends(MISMATCH).says("deleted")


TESTS = [
    a_dropped_table_returns_from_a_snapshot,
    a_restore_needs_only_the_health_port,
    a_standby_with_the_wrong_bucket_is_blocked,
    a_deletion_needs_the_owner_and_keeps_the_counter,
]
