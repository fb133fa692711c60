//! Renewal and expiry of a registration in virtual time.

use super::*;

/// A node that renews through a chain which is up or not, second by second.
struct Life {
    renewal: Renewal,
    now: u64,
    lifetime: u64,
    chain_up: bool,
    /// What the machine did and said, with the second.
    heard: Vec<(u64, Effect)>,
}

const START: u64 = 1_800_000_000;

impl Life {
    fn of(lifetime: u64) -> Self {
        Self {
            renewal: Renewal::new(START, START + lifetime),
            now: START,
            lifetime,
            chain_up: true,
            heard: Vec::new(),
        }
    }

    /// Until this second after the start, one by one.
    fn pass(&mut self, until: u64) {
        while self.now < START + until {
            self.now += 1;
            self.tell(Event::Tick);
        }
    }

    fn tell(&mut self, event: Event) {
        self.renewal.handle(self.now, event);
        while let Some(effect) = self.renewal.poll() {
            self.heard.push((self.now - START, effect.clone()));
            if effect == Effect::Renew {
                let outcome = if self.chain_up {
                    let until = self.now + self.lifetime;
                    Event::Renewed { until }
                } else {
                    let why = "the chain is silent".to_owned();
                    Event::Failed { why }
                };
                self.renewal.handle(self.now, outcome);
            }
        }
    }

    fn at(&self, which: impl Fn(&Effect) -> bool) -> Vec<u64> {
        let which = |(at, effect): &(u64, Effect)| which(effect).then_some(*at);
        self.heard.iter().filter_map(which).collect()
    }

    fn tries(&self) -> Vec<u64> {
        self.at(|effect| *effect == Effect::Renew)
    }

    fn warnings(&self) -> Vec<u64> {
        self.at(|effect| matches!(effect, Effect::Warn(_)))
    }

    fn expired(&self) -> Vec<u64> {
        self.at(|effect| matches!(effect, Effect::Expired(_)))
    }
}

#[test]
fn registration_renews_at_a_third_of_its_lifetime_without_a_warning() {
    let mut life = Life::of(3_600);
    life.pass(3_601);
    assert_eq!(life.tries(), [1_200, 2_400, 3_600]);
    assert_eq!(life.heard.len(), 3, "{:?}", life.heard);
    assert_eq!(life.renewal.until(), START + 3_600 + 3_600);
}

#[test]
fn failing_renewal_warns_more_often_until_the_vote_expires() {
    let mut life = Life::of(3_600);
    life.chain_up = false;
    life.pass(3_700);
    assert_eq!(life.warnings(), [1_800, 2_700, 3_150, 3_375]);
    assert_eq!(life.expired(), [3_600], "once, at its end");
    let stated = moment(START + 3_600);
    for (at, effect) in &life.heard {
        if let Effect::Warn(text) = effect {
            let left = format!("{stated} (in {} s)", 3_600 - at);
            assert!(text.contains(&left) && text.contains("silent"), "{text}");
        }
        if let Effect::Expired(text) = effect {
            assert!(text.contains(&stated) && text.contains("silent"), "{text}");
        }
    }
    let before_the_end =
        |text: &(u64, Effect)| matches!(text.1, Effect::Warn(_)) && text.0 >= 3_600;
    assert!(!life.heard.iter().any(before_the_end));
}

#[test]
fn backoff_grows_and_is_bounded() {
    let mut life = Life::of(3_600);
    life.chain_up = false;
    life.pass(1_800);
    let tries = life.tries();
    let pauses: Vec<u64> = tries.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(pauses[..9], [1, 2, 4, 8, 16, 32, 64, 128, 180]);
    assert!(pauses[9..].iter().all(|pause| *pause == PAUSE_MAX_S));

    // a short registration is tried often enough to be saved
    let mut life = Life::of(30);
    life.chain_up = false;
    life.pass(30);
    let tries = life.tries();
    assert_eq!((tries[0], tries.len()), (10, 21), "{tries:?}");
}

#[test]
fn renewal_recovers_if_the_chain_returns_in_time() {
    let mut life = Life::of(3_600);
    life.chain_up = false;
    life.pass(3_000);
    life.chain_up = true;
    life.pass(3_180);
    let recovered = life.at(|effect| matches!(effect, Effect::Recovered(_)));
    assert!(
        recovered.len() == 1 && recovered[0] <= 3_180,
        "{recovered:?}"
    );
    let until = life.renewal.until();
    assert_eq!(until, START + recovered[0] + 3_600);
    // the next one is on time, and the old warnings are not repeated
    let warned = life.warnings().len();
    life.pass(recovered[0] + 1_200);
    assert_eq!(life.tries().last(), Some(&(recovered[0] + 1_200)));
    assert_eq!(life.warnings().len(), warned);
    assert!(life.expired().is_empty());
}

#[test]
fn renewal_is_retried_after_expiry_until_the_contract_requires_a_new_boot() {
    let mut life = Life::of(600);
    life.chain_up = false;
    life.pass(900);
    assert!(life.tries().last() > Some(&850), "still tried");
    // our clock was ahead of the chain's: it takes the renewal
    let mut ahead = Life::of(600);
    ahead.chain_up = false;
    ahead.pass(601);
    ahead.chain_up = true;
    ahead.pass(700);
    assert_eq!(ahead.at(|e| matches!(e, Effect::Recovered(_))).len(), 1);
    // or it does not
    let why = "Expired".to_owned();
    life.tell(Event::Ended { why: why.clone() });
    assert_eq!(life.heard.last(), Some(&(900, Effect::BootAnew(why))));
    let tries = life.tries().len();
    life.pass(2_000);
    assert_eq!(life.tries().len(), tries, "nothing more is tried");
}

#[test]
fn missed_warnings_collapse_into_one_and_a_slow_renewal_warns_too() {
    let mut renewal = Renewal::new(START, START + 1_600);
    renewal.handle(START + 600, Event::Tick);
    assert_eq!(renewal.poll(), Some(Effect::Renew));
    renewal.handle(START + 1_550, Event::Tick);
    let Some(Effect::Warn(text)) = renewal.poll() else {
        panic!("no warning");
    };
    assert!(
        text.contains("not completed yet") && text.contains("in 50 s"),
        "{text}"
    );
    assert_eq!(renewal.poll(), None, "one attempt at a time, one warning");
}
