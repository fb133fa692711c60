//! `dstack-simulator`: serves guest agents on Unix sockets until a signal stops it, then removes the sockets.
//!
//! Once it is listening, it prints the values for the contract (KMS root, app id), the values for a verifier (compose
//! hash, quote root) and each instance's address. It keeps running if its output is closed.

mod options;
mod settings;
mod values;

use anyhow::Context as _;
use clap::Parser;
use dstack_simulator::{
    EventLog, HostVersion, KeyProvider, Running, Served, Traits, World, serve_with_mrtds,
};
use options::Options;
use settings::Plan;
use std::{
    fs,
    io::Write as _,
    os::unix::fs::DirBuilderExt as _,
    path::Path,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::signal::unix::{Signal, SignalKind, signal};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let plan = Plan::new(Options::parse())?;
    let mut world = World::build_on(plan.host, plan.spec)?;
    let mut processors = Vec::new();
    if plan.separate_processors {
        world = world.with_separate_processors();
        processors.extend(plan.instances.iter().map(|it| world.ppid_hash(&it.seed)));
    }
    let world = Arc::new(world);
    if let Some(date) = plan.tcb_update_date {
        world.announce_tcb_update(date);
    }
    if let Some(at) = plan.tcb_rollout_at {
        world.roll_out_tcb_update(at);
    }
    let traits = plan.instances.first().map(|first| first.traits.clone());

    let mut end = End::listen()?; // before the sockets exist, so that a signal cannot leave them behind
    if let Some(dir) = &plan.dir {
        make(dir)?;
    }
    if let Some(dir) = &plan.write_collateral {
        write_collateral(&world, dir)?;
    }
    let mrtds = plan.mrtds.into_iter().cycle();
    let instances = plan.instances.into_iter().zip(mrtds).collect();
    let running = serve_with_mrtds(world.clone(), instances).await?;
    if let Some(warning) = plan.warning {
        let _ = writeln!(std::io::stderr(), "{warning}");
    }
    let told = told(&world, &traits.unwrap_or_default(), &running, &processors);
    let mut stdout = std::io::stdout();
    let _ = stdout // the sockets still work if stdout is closed
        .write_all(told.as_bytes())
        .and_then(|()| stdout.flush());

    end.signalled().await;
    running.stop().await;
    Ok(())
}

/// The signals that stop the process.
struct End {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if the process was started with SIGHUP ignored, as under `nohup`.
    hangup: Option<Signal>,
}

impl End {
    fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: match ignores_hangup() {
                true => None,
                false => Some(signal(SignalKind::hangup())?),
            },
        })
    }

    async fn signalled(&mut self) {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = hangup => {}
        }
    }
}

/// Whether SIGHUP was inherited as ignored. It is the lowest bit of the `SigIgn` mask.
fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

/// Creates the socket directory with mode 0700. An existing directory keeps its mode.
fn make(dir: &Path) -> anyhow::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .with_context(|| {
            format!(
                "cannot create the directory {}; check --dir (dir in the file)",
                dir.display()
            )
        })
}

/// Writes the root certificate and the current collateral to `dir`.
fn write_collateral(world: &World, dir: &Path) -> anyhow::Result<()> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .context("the system clock is before 1970; set the clock")?;
    let collateral = world.signed_collateral(now.as_secs());
    let platform = world.hardware().platform();
    // A verifier looks for this name in a directory with collateral for several platforms.
    let named = format!(
        "{}-{}.json",
        hex::encode(platform.fmspc),
        platform.ca.name()
    );
    fs::create_dir_all(dir).and_then(|()| {
        let write = |name: &str, bytes: &[u8]| fs::write(dir.join(name), bytes);
        write("root-ca.der", world.quote_root())?;
        write("collateral.json", collateral.to_json().as_bytes())?;
        write(&named, collateral.to_json().as_bytes())?;
        write("tcb_info.json", collateral.tcb_info_body().as_bytes())?;
        write("qe_identity.json", collateral.qe_identity_body().as_bytes())?;
        write("root.crl", &collateral.root_ca_crl)?;
        write("pck.crl", &collateral.pck_crl)
    })
    .with_context(|| {
        format!(
            "cannot write collateral to {}; check --write-collateral (write_collateral in the file)",
            dir.display()
        )
    })
}

/// The startup output.
fn told(world: &World, traits: &Traits, running: &Running, processors: &[[u8; 32]]) -> String {
    let mut lines = vec![
        "SIMULATED guest agent: its root certificate is not Intel's, so a verifier must be given the quote root hash"
            .to_owned(),
    ];
    lines.extend(of_world(world));
    if world.host_version() != HostVersion::V0_5 {
        let (version, image) = (world.host_version(), world.os_image_hash());
        lines.push(format!("dstack version    {}", version.agent_version()));
        lines.push(format!("os image hash     {}", hex::encode(image)));
    }
    lines.extend(
        world
            .fault()
            .map(|fault| format!("FAULT             {fault}: {}", fault.about())),
    );
    lines.extend(of_traits(traits));
    lines.extend(running.served().flat_map(|served| of_instance(&served)));
    for hash in processors {
        lines.push(format!("processor         {}", hex::encode(hash)));
    }
    lines.push("ready\n".to_owned());
    lines.join("\n")
}

fn of_world(world: &World) -> Vec<String> {
    let provider = world.key_provider();
    let (address, public) = match provider {
        KeyProvider::Kms => (
            format!("0x{}", hex::encode(world.kms_root_address())),
            hex::encode(world.kms_root_public()),
        ),
        KeyProvider::Local | KeyProvider::Tpm | KeyProvider::None => (
            format!("none (key provider {provider}: signature chains have no KMS signature)"),
            "none".to_owned(),
        ),
    };
    vec![
        format!("kms root address  {address}"),
        format!("kms root public   {public}"),
        format!("app id            0x{}", hex::encode(world.app_id())),
        format!("compose hash      {}", hex::encode(world.compose_hash())),
        format!(
            "quote root hash   {}",
            hex::encode(world.root_certificate_sha256())
        ),
    ]
}

/// Describes the traits that differ from the default.
fn of_traits(traits: &Traits) -> Option<String> {
    let mut shown = Vec::new();
    if traits.event_log == EventLog::Full {
        shown.push("full event logs (a real agent strips them)".to_owned());
    }
    if !traits.quote_time.is_zero() {
        shown.push(format!(
            "a quote takes {} ms",
            traits.quote_time.as_millis()
        ));
    }
    if traits.quote_fails_every != 0 {
        shown.push(format!("1 of {} quotes fails", traits.quote_fails_every));
    }
    if traits.drop_every != 0 {
        shown.push(format!("1 of {} requests is dropped", traits.drop_every));
    }
    (!shown.is_empty()).then(|| format!("traits            {}", shown.join(", ")))
}

fn of_instance(served: &Served<'_>) -> Vec<String> {
    let id = served
        .instance_id
        .map_or_else(|| "none (no_instance_id)".to_owned(), hex::encode);
    let mut lines = vec![format!(
        "instance          {id}  {}",
        served.socket.display()
    )];
    if let Some(tappd) = served.tappd {
        lines.push(format!("tappd             {}", tappd.display()));
    }
    if let Some(http) = served.http {
        lines.push(format!("http              http://{http}"));
    }
    lines
}
