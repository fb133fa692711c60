"""A volume while the cluster restarts or loses writes. Each test needs a cluster of its own."""

import signal
from pathlib import Path

from harness import tools
from harness.clusters import Cluster
from harness.guarded import NEEDS_APPROVAL, Copy, Machines, sign
from harness.tools import OWNER, until
from supervision import HEALTH, becomes, is_stopped

RAN = ["echo", "the program ran"]
REPLACE, START = "replace what the cluster has", "start from what the cluster has"
NEWER = "written after the older state"


def strict(cluster: Cluster) -> list[object]:
    """Overrides the `any` in the flags of `synod up`."""
    return ["--owner", OWNER, "--max-cold-starts", cluster.status()["cold_starts"], *HEALTH]


def append(machines: Machines, copy: Copy, text: str) -> Copy:
    """In another process, because it may wait for ever."""
    return machines.spawn(["sh", "-c", f"echo {text} >>{copy.folder}/log"], copy.folder)


def log(folder: Path) -> list[str]:
    return (folder / "log").read_text().splitlines()


def approval(copy: Copy, action: str) -> str:
    """Signs the line that guard has printed for this action."""
    return sign(copy.says("Synod guard approval", copy.lines.index(copy.says(f"To {action}"))))


def is_blocked(copy: Copy) -> None:
    until("the refusal", lambda: copy.request("/health")[1].startswith("blocked"))
    until("the freeze", lambda: is_stopped(copy))
    assert copy.request("/health")[0] == 503


def refused(machines: Machines, name: str, *options: object, folder: Path | None = None) -> Copy:
    copy = machines.start(name, RAN, "--no-wait", *options, folder=folder).ends(NEEDS_APPROVAL)
    assert RAN[1] not in copy.lines
    return copy


def a_full_restart_needs_no_owner_if_a_copy_resumes(cluster: Cluster, machines: Machines) -> None:
    options = strict(cluster)
    holder = machines.mount("resumes", *options)
    standby = machines.start("resumes", ["sh", "-c", "echo mounted; exec cat"], *options)
    becomes(standby, "standby")
    machines.start("stopped", ["sh", "-c", "echo before >log"], *options).ends(0)
    append(machines, holder, "before").ends(0)
    cluster.order("kill")
    cluster.order("start")

    append(machines, holder, "after").ends(0)
    becomes(holder, "serving")
    assert "mounted" not in standby.lines
    holder.kill()
    standby.says("mounted")
    assert log(standby.folder) == ["before", "after"]

    # No copy can tell that this one has lost nothing.
    signature = approval(refused(machines, "stopped", *options), START)
    # In a CVM, the owner has only the health port.
    fresh = machines.start("stopped", ["cat", "log"], *options)
    until("the line to sign", lambda: "Synod guard approval" in fresh.request("/health")[1])
    fresh.approve(signature)
    fresh.ends(0).says("before")


def a_running_copy_stores_what_a_restored_backup_lacks(cluster: Cluster, machines: Machines) -> None:
    (file := machines.root / "approval").touch()
    options = [*strict(cluster), "--approval-file", file]
    copy = machines.mount("restored", *options)
    append(machines, copy, "before").ends(0)
    tools.run(
        tools.SYNOD, "snapshot", "save", backup := machines.root / "backup", "--data-dir", machines.data / "node1"
    )
    append(machines, copy, NEWER).ends(0)
    cluster.restore(backup)

    writer = append(machines, copy, "late")
    is_blocked(copy)
    # Another copy's line must not make this one go on, and its refusal must not fence this one.
    other = approval(refused(machines, "restored", *options), START)
    printed = len(copy.lines)
    file.write_text(other)
    copy.says("Synod guard approval", printed)
    assert writer.process.poll() is None
    file.write_text(approval(copy, REPLACE))
    writer.ends(0)
    becomes(copy, "serving")
    copy.kill()
    assert log(machines.mount("restored", *options).folder) == ["before", NEWER, "late"]


def a_restart_of_guard_keeps_its_data_and_its_refusal(cluster: Cluster, machines: Machines) -> None:
    # With --max-cold-starts any and no recovery, only this copy can notice the rollback.
    options = ["--owner", OWNER, *HEALTH]
    copy = machines.mount("behind", *options)
    append(machines, copy, "before").ends(0)
    cluster.copy_disks()
    append(machines, copy, NEWER).ends(0)
    cluster.roll_disks_back()
    cluster.await_voters()
    copy.says("ROLLED BACK")
    is_blocked(copy)
    assert log(machines.export("behind")) == ["before"]
    copy.kill()

    for _ in range(2):
        again = refused(machines, "behind", *options, folder=copy.folder)
        again.says("ROLLED BACK")
    saved = [it.read_bytes() for it in copy.folder.glob(".synod/saved-*")]
    assert saved and not any(NEWER.encode() in it for it in saved)
    approved = ["--approval", approval(again, REPLACE)]
    machines.start("behind", ["sh", "-c", "echo late >>log"], *options, *approved, folder=copy.folder).ends(0)
    assert log(machines.export("behind")) == ["before", NEWER, "late"]
    machines.start("behind", RAN, *options, folder=copy.folder).ends(0)


def a_paused_copy_does_not_resume_once_its_successor_is_rolled_back(cluster: Cluster, machines: Machines) -> None:
    options = strict(cluster)
    paused = machines.mount("paused", *options)
    append(machines, paused, "before").ends(0)
    paused.process.send_signal(signal.SIGSTOP)
    cluster.copy_disks()
    successor = machines.mount("paused", "--no-wait", *options)
    append(machines, successor, NEWER).ends(0)
    successor.kill()
    cluster.roll_disks_back()

    # These disks have the paused copy's last write. They lack the anchor of the takeover, so they cannot lead.
    paused.process.send_signal(signal.SIGCONT)
    writer = append(machines, paused, "fork")

    def lacks_the_anchor() -> bool:
        assert writer.process.poll() is None, "the paused copy has resumed"
        return "contains the anchor" in cluster.status()["summary"]

    until("the missing anchor", lacks_the_anchor)
    cluster.recover()
    is_blocked(paused)
    assert writer.process.poll() is None
    refused(machines, "paused", *options)


ALL = [
    a_full_restart_needs_no_owner_if_a_copy_resumes,
    a_running_copy_stores_what_a_restored_backup_lacks,
    a_restart_of_guard_keeps_its_data_and_its_refusal,
    a_paused_copy_does_not_resume_once_its_successor_is_rolled_back,
]
