//! Makes the engine run the health check of a starting service often, so that a long `interval` delays no failover.

use serde_json::Value;
use std::time::Duration;
use synod_compose::Yaml;

/// The engine also waits this long before the first check, and a failover pays it for each link of `depends_on`.
const START_INTERVAL: &str = "500ms";
const DEFAULT_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_RETRIES: u32 = 3;

/// Docker uses `start_interval` only within `start_period`. So that period grows to the time after which Docker would
/// have called the service unhealthy. `image` is the engine's description of the service's image.
pub(super) fn quicken(service: &mut Yaml, image: &Value) {
    let (own, inherited) = (service.get("healthcheck"), &image["Config"]["Healthcheck"]);
    let test = own.get("test").scalars().first().copied();
    if own.get("disable").is_true()
        || matches!(test.or(inherited["Test"][0].as_str()), None | Some("NONE"))
    {
        return;
    }
    // Zero means the default. So does a variable here, which only Docker Compose can read.
    let duration = |key, name: &str| {
        let typed = own.get(key).text();
        let given = [
            typed.and_then(|it| synod_input::duration(it).ok()),
            inherited[name].as_u64().map(Duration::from_nanos),
        ];
        given.into_iter().flatten().find(|it| !it.is_zero())
    };
    let retries = [
        own.get("retries").text().and_then(|it| it.parse().ok()),
        inherited["Retries"]
            .as_u64()
            .and_then(|it| it.try_into().ok()),
    ];
    let retries = retries.into_iter().flatten().find(|it| *it > 0);
    let interval = duration("interval", "Interval").unwrap_or(DEFAULT_INTERVAL);
    let period = (duration("start_period", "StartPeriod").unwrap_or_default())
        .saturating_add(interval.saturating_mul(retries.unwrap_or(DEFAULT_RETRIES)));
    let has_variable = own
        .get("start_period")
        .text()
        .is_some_and(|it| it.contains('$'));
    let check = service.entry("healthcheck");
    check.set("start_interval", START_INTERVAL);
    if !has_variable {
        let seconds = period.as_secs().clamp(1, u32::MAX.into());
        check.set("start_period", format!("{seconds}s"));
    }
}

#[test]
fn a_check_runs_often_for_as_long_as_docker_would_wait_for_it() {
    let checked = serde_json::json!({ "Config": { "Healthcheck": {
        "Test": ["CMD", "true"], "Interval": 10_000_000_000_u64, "StartPeriod": 5_000_000_000_u64,
    } } });
    for (check, image, period) in [
        ("{test: [CMD, ok]}", &Value::Null, Some("90s")),
        (
            "{test: ok, interval: 1m30s, retries: 2, start_period: 20s}",
            &Value::Null,
            Some("200s"),
        ),
        (
            "{test: ok, start_period: $WAIT}",
            &Value::Null,
            Some("$WAIT"),
        ),
        ("", &checked, Some("35s")),
        ("{retries: 5}", &checked, Some("55s")),
        ("{disable: true}", &checked, None),
        ("{test: [NONE]}", &checked, None),
        ("", &Value::Null, None),
    ] {
        let mut service = Yaml::parse(&format!("healthcheck: {check}")).unwrap();
        quicken(&mut service, image);
        let found =
            ["start_period", "start_interval"].map(|it| service.get("healthcheck").get(it).text());
        assert_eq!(found, [period, period.and(Some(START_INTERVAL))], "{check}");
    }
}
