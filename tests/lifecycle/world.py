"""The deployment with its applications, and what must hold after each operation."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from deployment import Deployment
from guestbook import Guestbook
from image import Image
from increments import Increments
from notes import Notes
from receipts import Receipts
from shop import Shop
from sidecar import Sidecar
from trades import Trades
from workload import Workload

# The applications that an operation can interrupt.
GUESTS = (Guestbook, Sidecar)
TOKEN_HOLDERS = (Increments, Trades)
EVERYONE = (Shop, Notes, *GUESTS, *TOKEN_HOLDERS)


class World:
    def __init__(self, deployment: Deployment, has_bucket: bool) -> None:
        self.deployment = deployment
        self.image = image = Image(deployment)
        self.shop, self.guestbook, self.sidecar = Shop(image), Guestbook(image, has_bucket), Sidecar(image)
        self.increments, self.trades = Increments(image), Trades(image, deployment)
        self.workloads: list[Workload] = [self.shop, self.guestbook, self.sidecar, self.increments, self.trades]
        self.receipts = Receipts(deployment)
        self.notes: Notes | None = None

    def deploy_application(self) -> None:
        self.notes = Notes(self.deployment)
        self.workloads.append(self.notes)
        self.notes.check()

    def reboot_guests(self, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Of the attested applications, which then get new keys."""
        services = (*self.guestbook.services, *self.sidecar.services)
        for service in services:
            service.kill()
        meanwhile()
        for service in services:
            service.start()

    def check(self, step: str) -> None:
        """Reports every application that fails, not only the first."""
        self.image.check_unchanged()
        checks = {it.name: it.check for it in self.workloads} | {"Cluster": self.deployment.await_health}
        with ThreadPoolExecutor(len(checks)) as pool:
            running = {name: pool.submit(check) for name, check in checks.items()}
        errors = {name: it.exception() for name, it in running.items()}
        failures = [f"\n  {name}: {why!r} {why.__cause__ or ''}" for name, why in errors.items() if why]
        assert not failures, f"{step}:{''.join(failures)}"
        newest = {"revision": self.shop.revision, "increment": self.increments.value, "trade": self.trades.last_id}
        kind = list(newest)[len(self.receipts.files) % len(newest)]
        self.receipts.fetch(kind, str(newest[kind]))
        self.receipts.check()

    def totals(self) -> str:
        writes = ", ".join(f"{it.name} {len(it.acknowledged_at)}" for it in self.workloads)
        restarts = {it.name: it.restarts for workload in self.workloads for it in workload.services if it.restarts}
        return f"{len(self.receipts.files)} receipts; writes: {writes}; restarts: {restarts or 'none'}"

    def stop(self) -> None:
        for workload in self.workloads:
            workload.stop()
        self.deployment.deploy("--stop")
