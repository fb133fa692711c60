"""A cluster that has lost most of its disks."""

import re
from unittest.mock import patch

from applications import connected, holder, synod, write_notes
from guide import destroy
from harness.application import ask_notes
from rehearsal import Site


def most_disks_lost(site: Site) -> None:
    """Three of four nodes are gone, one with its host. The fourth loses power. An application keeps running."""
    site.nodes[4] = site.node_on(4)
    site.applications["notes"] = write_notes(site) | {"hosts": [1, 2]}
    site.deploy()
    site.check_cluster()
    site.refuses("--recover", "--recover")
    with connected("notes"):
        ask_notes("kept")
    serving = holder(site, "notes")
    nodes = {it.name: it for it in site.fleet.cvms if not it.is_application}
    destroy(site, [nodes[f"synod-{it}"] for it in (1, 2, 3)])
    nodes["synod-4"].power_off()
    site.fleet.hosts[3].is_down = True
    site.nodes[3] = site.node_on(5)
    # Hosts 1 and 2 get a second order on purpose.
    site.fleet.orders[:] = [(host, f"earlier {app}") for host, app in site.fleet.orders]
    site.refuses("--recover", "--absent=all")
    with patch.dict(site.nodes, {4: site.node_on(6)}):
        site.refuses("synod-4", "--recover", "--absent=all")
    assert "node 4 has the latest log" in site.deploy("--recover", "--absent=all")
    site.check_cluster()
    assert [it.boots for it in site.fleet.cvms if it.is_application] == [1, 1]
    assert "DELETE" not in site.output()
    assert "   2. " not in site.deploy("--plan")
    (choice,) = re.findall(rf"(?m)^  (\w{{8}})  on {serving.name}", synod(site, "app", "status", "notes", code=1))
    assert "serves" in synod(site, "app", "approve", "notes", f"--choice={choice}", "--yes")
    with connected("notes"):
        assert ask_notes()["notes"] == ["kept"]
