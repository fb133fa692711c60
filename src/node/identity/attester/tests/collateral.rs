//! The order of preference for collateral: the source, the saved copy, then the copy attached to the evidence.

use super::*;
use dstack_simulator::hardware::CollateralSpec;
use synod_attest::Endorsements;

/// A document over a stranger's nonce, with the collateral of this week in it.
async fn shown() -> Document {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    let json = attester.challenge(Asker::Owner, [9; 32]).await.unwrap();
    let document = Document::parse(&json).unwrap();
    assert!(document.endorsements.is_some());
    document
}

fn of_now() -> Expected {
    Expected {
        nonce: Some(Nonce::Challenge([9; 32])),
        nonce_time: Some(now()),
        ..Expected::default()
    }
}

/// The policy of a node that is what this document shows.
fn like(bed: &Bed, document: &Document) {
    let attester = &bed.attester;
    let configured = &attester.config.policy;
    let rules = effective_policy(configured, &attester.subject, document).unwrap();
    attester.policy.get_or_init(|| rules);
}

/// Signed collateral whose numbers are as many lower: evaluation number, root's CRL, PCK CA's CRL.
fn older(evaluation: u32, root_crl: u64, pck_crl: u64) -> Endorsements {
    changed(|spec| {
        spec.tcb_info.evaluation_number -= evaluation;
        spec.qe_identity.evaluation_number -= evaluation;
        spec.root_crl.number -= root_crl;
        spec.pck_crl.number -= pck_crl;
    })
}

/// Signed collateral of this week but for this.
fn changed(change: impl FnOnce(&mut CollateralSpec)) -> Endorsements {
    let world = World::build(WorldSpec::new(SEED)).unwrap();
    let mut spec = CollateralSpec::of_week(world.hardware().platform(), now());
    change(&mut spec);
    let signed = world.hardware().collateral(&spec).unwrap();
    Endorsements::parse(&signed.to_json()).unwrap()
}

#[tokio::test]
async fn while_the_source_fails_valid_attached_collateral_admits_but_raises_no_floor() {
    let mut document = shown().await;
    let missing = tempfile::tempdir().unwrap();
    let file = missing.path().join("collateral.json");
    let place = file.display().to_string();
    let bed = at_an_agent(Duration::ZERO, None, &[("collateral", place.as_str())]).await;
    like(&bed, &document);
    let attester = Arc::clone(&bed.attester);
    document.endorsements = Some(changed(|spec| spec.root_crl.number += 1));
    let verdict = attester.appraise(&document, &of_now(), now()).await;
    assert!(verdict.unwrap().is_admissible());
    let [mut with_grace, mut with_floor] = [(); 2].map(|()| attester.policy().clone());
    (
        with_grace.out_of_date_grace_s,
        with_floor.min_evaluation_number,
    ) = (1, 99);
    for policy in [with_grace, with_floor] {
        assert!(
            attester
                .appraise_by(&policy, &document, &of_now(), now())
                .await
                .is_err()
        );
    }
    document.endorsements.as_mut().unwrap().tcb_info.push(' ');
    let why = attester.appraise(&document, &of_now(), now()).await;
    let why = why.unwrap_err().to_string();
    assert!(why.contains("collateral.json"), "{why}");

    let world = World::build(WorldSpec::new(SEED)).unwrap();
    std::fs::write(&file, world.collateral(now())).unwrap();
    // of now on, as the source is left alone for a moment after a failure
    let later = now() + 11;
    let verdict = attester.appraise(&document, &of_now(), later).await;
    let verdict = verdict.unwrap();
    assert!(verdict.is_admissible(), "{verdict}");

    // what the source said once stays until its end
    std::fs::remove_file(&file).unwrap();
    let verdict = attester.appraise(&document, &of_now(), later + 11).await;
    assert!(verdict.unwrap().is_admissible());
}

#[tokio::test]
async fn attached_collateral_is_ignored_while_the_source_works() {
    let mut document = shown().await;
    document.endorsements = Some(older(1, 1, 1));
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    bed.attester.fitness().await.unwrap();
    let verdict = bed.attester.appraise(&document, &of_now(), now()).await;
    assert!(verdict.unwrap().is_admissible());
}

#[tokio::test]
async fn outdated_collateral_error_names_the_failed_requirement() {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    let json = attester.challenge(Asker::Owner, [9; 32]).await.unwrap();
    let document = Document::parse(&json).unwrap();
    let verdict = attester.appraise(&document, &of_now(), now()).await;
    // verified elsewhere: a younger revocation list than the one that our cache holds
    let younger = crate::identity::attester::collateral::Collateral {
        platform: synod_attest::quote::platform_id(&document.quote).unwrap(),
        endorsements: Arc::new(changed(|spec| spec.root_crl.window.issued += 1)),
    };
    let verdict = verdict.unwrap();
    attester.collateral.record(&younger, &verdict).unwrap();
    let why = attester.fitness().await.unwrap_err();
    assert!(why.may_pass(), "{why}");
    let text = why.to_string();
    assert!(
        text.contains("a thisUpdate (unix seconds) of the root's CRL"),
        "{text}"
    );
}

#[tokio::test]
async fn verified_documents_set_the_collateral_floor_without_a_source() {
    let mut document = shown().await;
    let bed = at_an_agent(Duration::ZERO, None, &[NO_SOURCE]).await;
    like(&bed, &document);
    let attester = Arc::clone(&bed.attester);
    let this_week = document.endorsements.replace(older(1, 1, 1));
    let verdict = attester.appraise(&document, &of_now(), now()).await;
    assert!(verdict.unwrap().is_admissible(), "nothing newer was seen");

    // numbers that nobody signed raise nothing
    let mut forged = this_week.clone().unwrap();
    forged.tcb_info = forged.tcb_info.replace(
        "\"tcbEvaluationDataNumber\":20",
        "\"tcbEvaluationDataNumber\":99",
    );
    document.endorsements = Some(forged);
    let verdict = attester.appraise(&document, &of_now(), now()).await;
    assert!(!verdict.unwrap().is_admissible());

    document.endorsements = this_week;
    let verdict = attester.appraise(&document, &of_now(), now()).await;
    assert!(verdict.unwrap().is_admissible());
    for (endorsements, what) in [
        (older(0, 1, 0), "the root's CRL"),
        (older(0, 0, 1), "the PCK CA's CRL"),
        (
            changed(|spec| spec.pck_crl.window.issued -= 1),
            "a thisUpdate (unix seconds) of the PCK CA's CRL",
        ),
    ] {
        document.endorsements = Some(endorsements);
        let why = attester.appraise(&document, &of_now(), now()).await;
        let why = why.unwrap_err().to_string();
        assert!(why.contains(what) && why.contains("found"), "{why}");
    }
    document.endorsements = Some(older(1, 0, 0));
    let verdict = attester.appraise(&document, &of_now(), now()).await;
    let text = verdict.unwrap().to_string();
    assert!(
        text.contains("evaluation number") && text.contains("at least 20") && text.contains("19"),
        "{text}"
    );
}

#[tokio::test]
async fn saved_collateral_serves_after_a_restart_until_it_expires() {
    let (document, dir) = (shown().await, tempfile::tempdir().unwrap());
    let start = |bed: &Bed| {
        let Attester {
            agent,
            subject,
            config,
            ..
        } = &*bed.attester;
        Attester::new(agent.clone(), subject.clone(), config.clone())
            .unwrap()
            .saving_collateral_in(dir.path())
    };
    let source = dir.path().join("missing").display().to_string();
    let offline = at_an_agent(Duration::ZERO, None, &[("collateral", source.as_str())]).await;
    assert!(start(&offline).fitness().await.is_err());
    start(&at_an_agent(Duration::ZERO, None, &[]).await)
        .fitness()
        .await
        .unwrap();
    start(&offline).fitness().await.unwrap();
    let expired = start(&offline)
        .appraise(&document, &of_now(), now() + 90 * 86_400)
        .await;
    assert!(matches!(expired, Err(CollateralError::File { .. })));
}
