//! Measures the switch's delay, loss and duplication with real sockets, because cluster tests rely on them.

use crate::support::lan::Lan;
use crate::support::skipped;
use crate::support::switch::{NetworkFaults, Paths, Tally};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(30);
const DATAGRAMS: usize = 500;

/// Sends each input line "ADDRESS TEXT" as a datagram, and prints each datagram that arrives. It is in Perl, because
/// perl-base is an essential package of Debian and bash cannot bind.
const HOST: &str = r#"
use Socket; use IO::Select; $| = 1; my ($u, $rest) = (undef, "");
socket($u, PF_INET, SOCK_DGRAM, 0) and bind($u, sockaddr_in(9000, INADDR_ANY)) or die $!;
setsockopt($u, SOL_SOCKET, SO_RCVBUF, 1 << 20);
print "ready\n"; my $s = IO::Select->new(\*STDIN, $u);
while (1) { for my $r ($s->can_read) {
  if ($r == $u) { recv $u, my $d, 2048, 0; print "$d\n" }
  else { sysread(STDIN, $rest, 4096, length $rest) or exit;
    while ($rest =~ s/^(\S+) (.*)\n//) { send $u, $2, 0, sockaddr_in(9000, inet_aton($1)) } }
} }"#;

/// A program on a host that says and hears datagrams; it ends with this value.
struct Host {
    child: Child,
    input: ChildStdin,
    heard: Receiver<(Instant, String)>,
}

impl Host {
    fn start(lan: &Lan, host: u8) -> Result<Self> {
        let mut child = lan
            .command(host, "perl")
            .args(["-e", HOST])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = child.stdin.take().context("piped")?;
        let output = BufReader::new(child.stdout.take().context("piped")?);
        let (hears, heard) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                // nobody listens any more: the test is over
                let _ = hears.send((Instant::now(), line));
            }
        });
        let host = Self {
            child,
            input,
            heard,
        };
        ensure!(host.hears(SOON) == "ready", "perl did not start");
        Ok(host)
    }

    fn say(&mut self, to: u8, text: &str) -> Result<Instant> {
        let now = Instant::now();
        writeln!(self.input, "10.77.0.{to} {text}")?;
        Ok(now)
    }

    /// The next line, or nothing.
    fn hears(&self, within: Duration) -> String {
        self.heard
            .recv_timeout(within)
            .map_or(String::new(), |h| h.1)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // best effort: it may have ended
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn hosts(number: u8) -> Result<Option<(Lan, Vec<Host>)>> {
    let perl = Command::new("perl").args(["-MSocket", "-e", "1"]).status();
    if !perl.is_ok_and(|status| status.success()) {
        skipped("switch", "perl with Socket (perl-base) is not installed");
        return Ok(None);
    }
    let Some(lan) = Lan::on_switch(number)? else {
        return Ok(None);
    };
    let hosts: Result<_> = (1..=number).map(|host| Host::start(&lan, host)).collect();
    Ok(Some((lan, hosts?)))
}

/// What became of 500 datagrams from host 1 to host 2, one a millisecond.
struct Outcomes {
    /// In the order of their arrival: which one, and how long it took.
    arrived: Vec<(usize, Duration)>,
    tally: Tally,
}

impl Outcomes {
    fn of(network_faults: &NetworkFaults) -> Result<Option<Self>> {
        let Some((lan, mut hosts)) = hosts(2)? else {
            return Ok(None);
        };
        // the first one asks for the address, which is nobody's delay
        hosts[0].say(2, "hello")?;
        ensure!(hosts[1].hears(SOON) == "hello", "good weather");
        lan.network_faults(7, network_faults)?;
        let mut sent = Vec::new();
        for number in 0..DATAGRAMS {
            sent.push(hosts[0].say(2, &number.to_string())?);
            std::thread::sleep(Duration::from_millis(1)); // the rate, not a hope
        }
        let started = Instant::now();
        let tally = loop {
            let tally = lan.tally()?;
            let seen = tally.forwarded + tally.lost - tally.duplicated;
            if tally.waiting == 0 && seen >= u64::try_from(DATAGRAMS)? {
                break tally;
            }
            ensure!(started.elapsed() < SOON, "frames are missing: {tally:?}");
        };
        lan.network_faults(7, &NetworkFaults::default())?;
        hosts[0].say(2, "end")?;
        let mut arrived = Vec::new();
        loop {
            let (at, line) = hosts[1].heard.recv_timeout(SOON)?;
            if line == "end" {
                return Ok(Some(Self { arrived, tally }));
            }
            let number: usize = line.parse().with_context(|| format!("invented: {line}"))?;
            let sent = sent.get(number).context("never sent")?;
            arrived.push((number, at - *sent));
        }
    }

    fn took(&self) -> Vec<u128> {
        let mut took: Vec<u128> = self.arrived.iter().map(|(_, t)| t.as_millis()).collect();
        took.sort_unstable();
        took
    }

    /// How many arrived before one that was sent earlier.
    fn overtakers(&self) -> usize {
        let pairs = self.arrived.windows(2);
        pairs.filter(|two| two[0].0 > two[1].0).count()
    }
}

#[test]
fn delay_with_jitter_preserves_order_and_loses_nothing() -> Result<()> {
    let network_faults = NetworkFaults {
        delay_ms: 100,
        jitter_ms: 50,
        ..NetworkFaults::default()
    };
    let Some(story) = Outcomes::of(&network_faults)? else {
        return Ok(());
    };
    let order: Vec<usize> = story.arrived.iter().map(|(number, _)| *number).collect();
    assert_eq!(order, (0..DATAGRAMS).collect::<Vec<_>>());
    let took = story.took();
    let (least, median, most) = (took[0], took[DATAGRAMS / 2], took[DATAGRAMS - 1]);
    println!("100 ± 50 ms: {least} to {most} ms, median {median} ms");
    // who may not overtake waits for the slowest before it, so one a millisecond is near the upper end
    assert!(least >= 50 && (100..250).contains(&median), "{took:?}");
    Ok(())
}

#[test]
fn loss_duplication_and_reordering_match_the_configured_rates() -> Result<()> {
    let network_faults = NetworkFaults {
        delay_ms: 20,
        jitter_ms: 10,
        loss: 20,
        duplicate: 10,
        late: 10,
    };
    let Some(story) = Outcomes::of(&network_faults)? else {
        return Ok(());
    };
    let mut copies: BTreeMap<usize, usize> = BTreeMap::new();
    for (number, _) in &story.arrived {
        *copies.entry(*number).or_default() += 1;
    }
    let lost = DATAGRAMS - copies.len();
    let twice = copies.values().filter(|copies| **copies == 2).count();
    println!(
        "of {DATAGRAMS}: {lost} lost, {twice} twice, {} overtaken, {:?}",
        story.overtakers(),
        story.tally
    );
    assert!(copies.values().all(|copies| *copies <= 2), "{copies:?}");
    assert!((60..=140).contains(&lost), "20 % of {DATAGRAMS}: {lost}");
    assert!((15..=70).contains(&twice), "10 % of the others: {twice}");
    assert!(story.overtakers() >= 20, "{}", story.overtakers());
    assert!(story.took()[0] >= 10, "{:?}", story.took());
    Ok(())
}

/// Without a network: the fate of a frame depends on seed, path and number alone.
#[test]
fn same_seed_gives_the_same_faults() -> Result<()> {
    let now = Instant::now();
    let arrivals = |seed: u64, others: bool| -> Result<Vec<(Duration, Vec<u8>)>> {
        let mut paths = Paths::new(3);
        paths.obey(&format!("weather {seed} 20 10 20 10 10"))?;
        // both are known, so their frames go to them alone
        for host in 1..=3 {
            paths.arrive(now, host, &[[9; 6], [host; 6]].concat())?;
        }
        for number in 0..100 {
            paths.arrive(now, 1, &[[2; 6], [1; 6], [number; 6]].concat())?;
            if others {
                paths.arrive(now, 3, &[[2; 6], [3; 6], [number; 6]].concat())?;
            }
        }
        let mut arrived = Vec::new();
        while let Some(due) = paths.next() {
            let (_, frame) = paths.leave(due).context("due")?;
            if frame.len() == 18 && frame[6] == 1 {
                arrived.push((due - now, frame));
            }
        }
        Ok(arrived)
    };
    assert_eq!(arrivals(1, false)?, arrivals(1, true)?);
    assert_ne!(arrivals(1, false)?, arrivals(2, false)?);
    Ok(())
}
