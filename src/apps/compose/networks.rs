//! Keeps the networks of an application apart from those through which guard reaches the cluster.

use crate::yaml::Yaml;
use anyhow::{Result, ensure};
use std::net::Ipv4Addr;

/// The subnet of guard's container. RFC 2544 reserves these addresses for benchmarks, so no server has one.
pub const GUARD_SUBNET: &str = "198.19.64.0/18";
/// The subnets that guard needs, each with its use.
const RESERVED: [(&str, &str); 3] = [
    (GUARD_SUBNET, "guard's own network"),
    ("10.0.2.0/24", "the network of dstack's guest"),
    ("192.0.0.0/28", "guard's output gate"),
];
/// Takes the place of the engine's default bridge.
const BRIDGE: &str = "synod-bridge";

/// The parts of [`GUARD_SUBNET`], for copies that share an engine.
pub fn small_subnets() -> impl Iterator<Item = String> {
    (0..=u8::MAX)
        .step_by(8)
        .map(|it| format!("198.19.64.{it}/29"))
}

/// Fails if a network of the file would take away one of guard's routes.
pub fn refuse_overlaps(file: &Yaml) -> Result<()> {
    for (name, network) in file.get("networks").entries() {
        for subnet in subnets(network) {
            for (reserved, user) in RESERVED {
                ensure!(
                    !overlap(subnet, reserved),
                    "network {name}: the subnet {subnet} overlaps {reserved}, which is {user}. Choose another, such \
                     as 172.30.0.0/16"
                );
            }
        }
    }
    Ok(())
}

fn subnets(network: &Yaml) -> impl Iterator<Item = &str> {
    let pools = network.get("ipam").get("config").items().iter();
    pools.filter_map(|it| it.get("subnet").text())
}

fn overlap(one: &str, other: &str) -> bool {
    let range = |subnet: &str| {
        let (address, bits) = subnet.trim().split_once('/')?;
        let address = address.parse::<Ipv4Addr>().ok()?.to_bits();
        let hosts = u32::MAX.checked_shr(bits.parse().ok()?).unwrap_or(0);
        Some((address & !hosts, address | hosts))
    };
    (range(one).zip(range(other))).is_some_and(|(one, other)| one.0 <= other.1 && other.0 <= one.1)
}

/// Moves the services on the default bridge to a network of their own. Guard's name server is on its loopback, which
/// only the resolver of such a network can reach. On the default bridge, Docker would use Google's servers.
pub(crate) fn replace_default_bridge(file: &mut Yaml) {
    let mut is_used = false;
    for (_, service) in file.entry("services").entries_mut() {
        if matches!(
            service.get("network_mode").text(),
            Some("bridge" | "default")
        ) {
            service.remove("network_mode");
            service.set("networks", Yaml::list([BRIDGE]));
            is_used = true;
        }
    }
    if is_used {
        file.entry("networks").entry(BRIDGE);
    }
}

/// If any network has a fixed subnet, gives one to all. Docker Compose creates networks in a random order at each start,
/// so another network could take that subnet first.
pub(crate) fn fix_all_subnets(file: &mut Yaml) {
    let networks = file.get("networks").entries().iter();
    let fixed = Vec::from_iter(networks.flat_map(|it| subnets(&it.1)).map(str::to_owned));
    if fixed.is_empty() {
        return;
    }
    // These are Docker's own pools.
    let large = (18..32).map(|it| format!("172.{it}.0.0/16"));
    let small = (0..16).map(|it| format!("192.168.{}.0/20", 16 * it));
    let mut free = large
        .chain(small)
        .filter(|it| !fixed.iter().any(|other| overlap(it, other)));
    file.entry("networks").entry("default");
    for (index, (_, network)) in file.entry("networks").entries_mut().iter_mut().enumerate() {
        if subnets(network).next().is_none()
            && let Some(subnet) = free.next()
        {
            let pool = Yaml::map([("subnet", subnet.into())]);
            network.entry("ipam").set("config", Yaml::list([pool]));
        }
        // On the simulator, bridges outlive guard. One of another name would keep the subnet's route.
        let name = network
            .entry("driver_opts")
            .entry("com.docker.network.bridge.name");
        if name.is_null() {
            *name = format!("synod{index}").into();
        }
    }
}

#[test]
fn no_network_can_take_the_fixed_subnet_of_another() {
    let text = "networks: {a: , b: {ipam: {config: [subnet: 172.18.5.0/24]}}}";
    let mut file = Yaml::parse(text).unwrap();
    fix_all_subnets(&mut file);
    let found =
        ["a", "b", "default"].map(|it| String::from_iter(subnets(file.get("networks").get(it))));
    assert_eq!(found, ["172.19.0.0/16", "172.18.5.0/24", "172.20.0.0/16"]);
}

#[test]
fn only_a_subnet_that_overlaps_one_of_guards_is_refused() {
    for (subnet, is_accepted) in [
        ("172.18.0.0/16", true),
        ("10.0.3.0/24", true),
        ("198.19.128.0/18", true),
        ("fd00::/64", true),
        ("10.0.0.0/16", false),
        ("198.19.127.255/32", false),
        ("0.0.0.0/0", false),
    ] {
        let text = format!("networks: {{own: {{ipam: {{config: [subnet: '{subnet}']}}}}}}");
        let result = refuse_overlaps(&Yaml::parse(&text).unwrap());
        assert_eq!(result.is_ok(), is_accepted, "{subnet}");
    }
    assert!(small_subnets().all(|it| overlap(&it, GUARD_SUBNET)));
}
