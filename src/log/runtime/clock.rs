//! Unix time that does not jump when the system clock is stepped. Entries and trade offers are dated by it.

/// The clock approaches the system clock by one millisecond in this many.
const SLEW_DIVISOR: i64 = 100;
/// Time in which nobody reads the clock earns at most this correction.
const SLEW_MS_MAX: i64 = 100;
/// A new block's time is within this distance of the right time.
const WITNESS_MS: u64 = 30_000;

/// The monotonic clock plus an offset that changes slowly.
pub struct SteadyClock {
    offset_ms: i64,
    /// The monotonic time of the last correction.
    slewed_ms: i64,
    /// The last witness was far closer to this clock than to the system clock, which is therefore not followed.
    is_holding: bool,
}

impl SteadyClock {
    /// Takes the system time at monotonic time 0.
    pub fn new(system_ms: u64) -> Self {
        Self {
            offset_ms: system_ms.cast_signed(),
            slewed_ms: 0,
            is_holding: false,
        }
    }

    /// The time. It jumps to the system time only if an independent `witness_ms` shows that to be far more accurate, as
    /// after a suspend, or after the first time synchronisation.
    pub fn read(&mut self, monotonic_ms: u64, system_ms: u64, witness_ms: Option<u64>) -> u64 {
        let now = monotonic_ms.cast_signed();
        let (target, earned) = (
            system_ms.cast_signed() - now,
            (now - self.slewed_ms) / SLEW_DIVISOR,
        );
        self.slewed_ms += earned * SLEW_DIVISOR;
        if let Some(witness_ms) = witness_ms {
            let own_error = monotonic_ms
                .saturating_add_signed(self.offset_ms)
                .abs_diff(witness_ms);
            let system_error = system_ms.abs_diff(witness_ms);
            self.is_holding = system_error.saturating_sub(own_error) > WITNESS_MS;
            if system_error <= WITNESS_MS && own_error > system_error + WITNESS_MS {
                self.offset_ms = target;
            }
        }
        let step = if self.is_holding {
            0
        } else {
            earned.clamp(0, SLEW_MS_MAX)
        };
        self.offset_ms += (target - self.offset_ms).clamp(-step, step);
        monotonic_ms.saturating_add_signed(self.offset_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_700_000_000_000;

    #[test]
    fn a_small_step_is_spread_over_a_hundred_times_its_length() {
        for step in [20_000, -20_000] {
            let mut clock = SteadyClock::new(START);
            for ms in (0..5_000_000).step_by(500) {
                let found = clock.read(
                    ms,
                    (START + ms).saturating_add_signed(step),
                    Some(START + ms),
                );
                let slewed = (ms.cast_signed() / 100).min(20_000) * step.signum();
                assert_eq!(found, (START + ms).saturating_add_signed(slewed));
            }
        }
    }

    #[test]
    fn a_step_that_the_chain_contradicts_is_never_followed() {
        for step in [3_600_000, -3_600_000] {
            let mut clock = SteadyClock::new(START);
            for ms in (0..86_400_000).step_by(5_000) {
                let witness = (ms % 25_000 == 0).then_some(START + ms - 2_000);
                assert_eq!(
                    clock.read(ms, (START + ms).saturating_add_signed(step), witness),
                    START + ms
                );
            }
        }
    }

    #[test]
    fn a_correction_that_the_chain_confirms_applies_at_once() {
        for wrong in [START - 3_600_000, START + 3_600_000] {
            let mut clock = SteadyClock::new(wrong);
            assert_eq!(clock.read(0, START, None), wrong);
            // The chain alone cannot set the clock.
            assert_eq!(clock.read(0, wrong, Some(START)), wrong);
            assert_eq!(clock.read(0, START, Some(START - 2_000)), START);
        }
    }
}
