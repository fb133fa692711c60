//! Checks which firmware and image booted, by their measurements or by a proof for an allowed image hash.

use crate::checks::{Checklist, Line, Trust};
use crate::parse::Evidence;
use crate::parse::image::{Measured, prove};
use crate::platform::Report;
use crate::policy::Policy;
use crate::text::one_of;

const PART: &str = "image";

/// Which registers the policy knows the value of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pinned {
    pub(crate) rtmr0: bool,
    /// RTMR1 and RTMR2.
    pub(crate) image: bool,
}

/// Checks MRTD, RTMR1 and RTMR2, and RTMR0 if a measurement pins it. A match in either list is enough.
pub(crate) fn verify(
    checks: &mut Checklist,
    trust: Trust,
    td: &Report,
    evidence: &Evidence<'_>,
    policy: &Policy,
) -> Pinned {
    if let Some(image) = evidence.development_image() {
        let expected = "a production image, unless insecure_development_image is set";
        let found = format!("{image}, whose host can log in");
        let line = Line::new(PART, "development image", expected, found);
        checks.record(trust, line, policy.insecure_development_image);
    }
    let by_measurement = policy
        .measurements
        .iter()
        .filter(|measured| fits(measured, td));
    let by_measurement = by_measurement.max_by_key(|measured| measured.rtmr0.is_some());
    let proof = (!policy.os_image_hashes.is_empty()).then(|| {
        let [_, rtmr1, rtmr2, _] = td.rtmr;
        let booted = Measured {
            mrtd: td.mr_td,
            rtmr0: None,
            rtmr1,
            rtmr2,
        };
        if policy.os_image_hashes.contains(&booted.hash()) {
            return Ok(booted.hash());
        }
        let (hash, image) = prove(evidence.vm_config, &policy.os_image_hashes)?;
        image.check(&booted, evidence.event_log).map(|()| hash)
    });
    let how = match (by_measurement, &proof) {
        (Some(measured), _) => format!(
            "listed in measurements, RTMR0 {}",
            if measured.rtmr0.is_some() {
                "pinned"
            } else {
                "not pinned"
            }
        ),
        (None, Some(Ok(hash))) => format!("matches image {}", hex::encode(hash)),
        (None, Some(Err(why))) => format!("not listed in measurements; image proof: {why}"),
        (None, None) => "not listed in measurements".to_owned(),
    };
    let holds = by_measurement.is_some() || matches!(proof, Some(Ok(_)));
    let [rtmr0, rtmr1, rtmr2, _] = td.rtmr.map(hex::encode);
    let line = Line::new(
        PART,
        "firmware and image",
        wanted(policy),
        format!(
            "MRTD {}, RTMR0 {rtmr0}, RTMR1 {rtmr1}, RTMR2 {rtmr2}: {how}",
            hex::encode(td.mr_td)
        ),
    );
    checks.record(trust, line, holds);
    Pinned {
        rtmr0: by_measurement.is_some_and(|measured| measured.rtmr0.is_some()),
        image: holds,
    }
}

fn wanted(policy: &Policy) -> String {
    let measurements = policy.measurements.iter().map(|measured| {
        let rtmr0 = measured.rtmr0.map(hex::encode);
        format!(
            "(MRTD {}, RTMR0 {}, RTMR1 {}, RTMR2 {})",
            hex::encode(measured.mrtd),
            rtmr0.unwrap_or_else(|| "any".to_owned()),
            hex::encode(measured.rtmr1),
            hex::encode(measured.rtmr2)
        )
    });
    let images = policy.os_image_hashes.iter().map(hex::encode);
    match (
        policy.measurements.is_empty(),
        policy.os_image_hashes.is_empty(),
    ) {
        (_, true) => one_of(measurements),
        (true, false) => format!("an image with {}", one_of(images)),
        (false, false) => format!(
            "{}, or an image with {}",
            one_of(measurements),
            one_of(images)
        ),
    }
}

fn fits(measured: &Measured, td: &Report) -> bool {
    let [rtmr0, rtmr1, rtmr2, _] = &td.rtmr;
    measured.mrtd == td.mr_td
        && measured.rtmr1 == *rtmr1
        && measured.rtmr2 == *rtmr2
        && measured.rtmr0.is_none_or(|pinned| pinned == *rtmr0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: Evidence<'_> = Evidence {
        quote: &[],
        event_log: "",
        compose: None,
        vm_config: None,
        statement: None,
        key_chain: None,
    };

    fn report() -> Report {
        Report {
            mr_signer_seam: [0; 48],
            td_attributes: [0; 8],
            xfam: [0; 8],
            mr_td: [1; 48],
            mr_config_id: [0; 48],
            rtmr: [[2; 48], [3; 48], [4; 48], [5; 48]],
            report_data: [0; 64],
        }
    }

    #[test]
    fn a_listed_development_image_is_refused_unless_the_policy_opts_in() {
        let known = "de9c74f0c85d0820ce075cb4a99f8e39f7b681be632907c5bf8bdc95ea72feb9";
        for (vm_config, is_development) in [
            (r#"{"image":"dstack-0.6.6"}"#, false),
            (r#"{"image":7}"#, false),
            (r#"{"image":"dstack-dev-0.6.6"}"#, true),
            (r#"{"image":"dstack-nvidia-dev-0.6.6-0a1b2c3d"}"#, true),
            (&format!(r#"{{"os_image_hash":"{known}"}}"#), true),
        ] {
            for opts_in in [false, true] {
                let policy = Policy {
                    insecure_development_image: opts_in,
                    measurements: vec![Measured {
                        mrtd: [1; 48],
                        rtmr0: None,
                        rtmr1: [3; 48],
                        rtmr2: [4; 48],
                    }],
                    ..Policy::default()
                };
                let evidence = Evidence {
                    vm_config: Some(vm_config),
                    ..EMPTY
                };
                let mut checks = Checklist::default();
                verify(&mut checks, Trust::Proven, &report(), &evidence, &policy);
                let is_refused = is_development && !opts_in;
                assert_eq!(checks.reason.is_some(), is_refused, "{vm_config}");
            }
        }
    }

    #[test]
    fn measurement_must_match_in_full_and_empty_lists_allow_nothing() {
        let td = report();
        let judged = |change: fn(&mut Measured), pinned: bool| {
            let mut measured = Measured {
                mrtd: [1; 48],
                rtmr0: pinned.then_some([2; 48]),
                rtmr1: [3; 48],
                rtmr2: [4; 48],
            };
            change(&mut measured);
            let policy = Policy {
                measurements: vec![measured],
                ..Policy::default()
            };
            let mut checks = Checklist::default();
            let pinned = verify(&mut checks, Trust::Proven, &td, &EMPTY, &policy);
            (pinned, checks.reason.is_none())
        };
        let pinned = |rtmr0, image| (Pinned { rtmr0, image }, image);
        assert_eq!(judged(|_| (), false), pinned(false, true));
        assert_eq!(judged(|_| (), true), pinned(true, true));
        let changes: [fn(&mut Measured); 4] = [
            |m| m.mrtd[0] ^= 1,
            |m| m.rtmr0 = Some([9; 48]),
            |m| m.rtmr1[0] ^= 1,
            |m| m.rtmr2[0] ^= 1,
        ];
        for change in changes {
            assert_eq!(judged(change, false), pinned(false, false));
        }
        let mut checks = Checklist::default();
        verify(&mut checks, Trust::Proven, &td, &EMPTY, &Policy::default());
        assert!(checks.reason.is_some());
    }
}
