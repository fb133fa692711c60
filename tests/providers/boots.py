"""Which guests get keys."""

import json
from dataclasses import replace

from harness.tools import OWNER_KEY, SYNOD, run, until
from rehearsal import Site


def guest_rules(site: Site) -> None:
    """The other tests prove little unless the stand-in guest does refuse."""
    # A second KMS that does not answer is only a warning.
    site.keys["kms-url"] = [site.keys["kms-url"], "https://kms.test:9101"]
    site.nodes[1]["gateway-url"] = urls = ["https://gateway1.test:9202", "https://gateway2.test:9202"]
    site.run("--yes", kill_if=lambda: bool(site.fleet.cvms))
    cvm = site.fleet.cvms[0]
    assert cvm.config.gateway_urls == urls and "kms.test:9101 does not answer" in site.output()
    assert site.vmm.requests["CreateVm"]["kms_urls"] == site.keys["kms-url"]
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


def departed_node(site: Site) -> None:
    """Docker restarts a node that has left. Only its owner brings it back, with one transaction."""
    site.deploy()
    url = (site.folder / "deploy/endpoints").read_text().strip().split(",")[2]
    flags = [f"--node={url}", "--tls-ca=deploy/ca.pem", "--token=3", f"--contract=0x{site.fleet.cvms[0].config.app}"]
    run("env", f"SYNOD_KEY={OWNER_KEY}", SYNOD, "leave", "--yes", *flags)
    until("the node to stay out", lambda: site.run("--plan") == 1 and "--readopt 3" in site.output())
    paid = len(site.chain.payments())
    # The plan cannot ask a stopped node whether it has left.
    site.fleet.cvms[2].stop()
    assert "--readopt 3" in site.deploy(code=1)
    assert len(site.chain.payments()) == paid
    for _ in range(2):
        site.deploy("--readopt=3")
        assert len(site.chain.payments()) == paid + 1
    site.check_cluster()
