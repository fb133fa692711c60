"""etcd's own client, as a user with a role. It holds a lease and a watch for the whole test."""

import base64
import itertools
import json
from pathlib import Path
from typing import Any

from harness.tools import REQUEST_TIMEOUT_S, Json, run, until
from image import FOLDER, Image
from service import Service
from workload import Workload, check_contains

PREFIX = "/shop/"
LEASED_KEY = f"{PREFIX}open"
# The client gives up on a lease that it cannot renew for this long, so it must outlast a rotation.
LEASE_S = 120
USER = "shop:secret"
EVENTS = Path("watch.out")
# etcdctl's watch requires a leader. As with etcd, it ends in a long outage, and the application resumes it.
WATCH_CANCELLED = 5
# If the outage has not ended by then, etcdctl cannot log in. `verify` fails if the watch never catches up.
CANNOT_CONNECT = 2
# A cold start moves the store to this multiple of its term.
REVISIONS_PER_TERM = 1 << 40


def decoded(pairs: list[Json]) -> dict[Any, Any]:
    def text(encoded: str) -> str:
        return base64.b64decode(encoded).decode()

    return {it["mod_revision"]: (text(it["key"]), text(it.get("value", ""))) for it in pairs}


class Shop(Workload):
    """The user `auditor` reads back what the user `shop` has written."""

    def __init__(self, image: Image) -> None:
        self._image, self._numbers = image, itertools.count()
        self._acknowledged: dict[Any, Any] = {}
        self.revision = 0
        self.auditor = "auditor:first"
        steps = ["user add root --no-password", "role add root", "user grant-role root root"]
        for user, right in [(USER, "readwrite"), (self.auditor, "read")]:
            name = user.partition(":")[0]
            steps += [f"user add {user}", f"role add {name}", f"user grant-role {name} {name}"]
            steps += [f"role grant-permission {name} {right} {PREFIX} --prefix"]
        for step in [*steps, "auth enable"]:
            self.as_root(*step.split())
        # The first login hashes the password. A busy node asks the client to try again, and keeps the result.
        until("the first login", lambda: self._call(USER, "get", LEASED_KEY))
        self._lease = self._call(USER, "lease", "grant", str(LEASE_S))["ID"]
        self._call(USER, "put", LEASED_KEY, "yes", f"--lease={self._lease:x}")
        watch = Service("watch", self._watch_command, restart_after=[WATCH_CANCELLED, CANNOT_CONNECT])
        keep_alive = Service("lease", lambda: self.etcdctl(USER, "lease", "keep-alive", f"{self._lease:x}"))
        super().__init__(watch, keep_alive)

    def etcdctl(self, user: str, *words: str) -> list[str]:
        flags = [f"--endpoints={self._image.read('endpoints')}", f"--cacert={FOLDER}/ca.pem", f"--user={user}"]
        timeouts = [f"--{name}-timeout={REQUEST_TIMEOUT_S}s" for name in ("dial", "command")]
        return ["etcdctl", *flags, *timeouts, "--write-out=json", *words]

    def _call(self, user: str, *words: str) -> Any:
        return json.loads(run(*self.etcdctl(user, *words)))

    def as_root(self, *words: str, stdin: str = "") -> None:
        run(*self.etcdctl(f"root:{self._image.read('api-token')}", *words), stdin=stdin)

    def _responses(self) -> list[Json]:
        return [json.loads(line) for line in EVENTS.read_text().split("\n")[:-1]] if EVENTS.exists() else []

    def _events(self) -> list[Json]:
        return [event["kv"] for response in self._responses() for event in response["Events"] or []]

    def _gaps(self) -> tuple[list[range], int]:
        """Returns the revisions that cold starts have compacted before the watch saw them, and its position."""
        gaps, position = [], 0
        for response in self._responses():
            if (compacted := response["CompactRevision"]) > position:
                assert compacted % REVISIONS_PER_TERM == 0, f"revision {compacted} was compacted without a cold start"
                gaps.append(range(position + 1, compacted + 1))
            position = max(position, compacted, *(it["kv"]["mod_revision"] for it in response["Events"] or []))
        return gaps, position

    def _watch_command(self) -> list[str]:
        return self.etcdctl(USER, "watch", "--prefix", PREFIX, f"--rev={self._gaps()[1] + 1}")

    def write(self) -> None:
        number = next(self._numbers)
        key, value = f"{PREFIX}orders/{number}", f"paid {number}"
        revision = self._call(USER, "put", key, value)["header"]["revision"]
        assert revision > self.revision, f"revision {revision} follows {self.revision}"
        self._acknowledged[revision], self.revision = (key, value), revision

    def verify(self) -> None:
        acknowledged = self._acknowledged.copy()
        pairs = self._call(self.auditor, "get", "--prefix", PREFIX).get("kvs", [])
        stored = decoded(pairs)
        check_contains(stored, acknowledged)
        assert [it["lease"] for it in pairs if "lease" in it] == [self._lease], "the lease has expired"
        until("the watch", lambda: self._gaps()[1] >= max(stored))
        events = self._events()
        revisions = [it["mod_revision"] for it in events]
        assert revisions == sorted(set(revisions)), "the watch has repeated or reordered events"
        gaps, _ = self._gaps()
        watched = {revision: pair for revision, pair in stored.items() if not any(revision in gap for gap in gaps)}
        check_contains(decoded(events), watched)
