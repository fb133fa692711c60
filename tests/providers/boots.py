"""Which guests get keys."""

import json
from dataclasses import replace

from rehearsal import Site


def guest_rules(site: Site) -> None:
    """The other tests prove little unless the stand-in guest does refuse."""
    site.run("--yes", kill_if=lambda: bool(site.fleet.cvms))
    cvm = site.fleet.cvms[0]
    assert site.fleet.refusal(cvm.host, cvm.config) is None
    assert site.fleet.refusal(site.fleet.hosts[4], cvm.config) == "Device not allowed"
    for keys, word in [
        ({"requirements": {"os_version": ">=0.6.5"}}, "os_version"),
        ({"key_provider_id": "3059"}, "key_provider_id"),
        ({"salt": "1"}, "Compose hash"),
    ]:
        changed = replace(cvm.config, compose=json.dumps(json.loads(cvm.config.compose) | keys))
        assert word in (site.fleet.refusal(cvm.host, changed) or ""), keys


def tcb_grace(site: Site) -> None:
    def demoted_host_gets_keys() -> bool:
        site.chain.finalize()
        cvm = site.fleet.cvms[0]
        return site.fleet.refusal(replace(cvm.host, tcb_status="OutOfDate"), cvm.config) is None

    site.deploy()
    assert not demoted_host_gets_keys()
    site.keys["tcb-grace"] = "30d"
    paid = site.paid()
    assert site.run() == 1, "the command did not ask"
    assert "TCB" in site.output() and site.paid() == paid
    # The upgrade reboots the CVM on this host, so the switch must be final before that.
    site.fleet.hosts[1].tcb_status = "OutOfDate"
    site.deploy()
    assert demoted_host_gets_keys()
    site.check_cluster()
    site.fleet.hosts[1].tcb_status = "UpToDate"
    site.keys["tcb-grace"] = "none"
    site.deploy()
    assert not demoted_host_gets_keys()
    site.check_cluster()
