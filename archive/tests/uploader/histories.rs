//! Whatever has happened to a cluster and its archive, a restore gives the state that was asked for or refuses, and it refuses only
//! for a reason. `PROPTEST_RNG_SEED` and `PROPTEST_CASES` draw other histories.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use vaultdb_archive::read::{list_clusters, verify, ArchivedCluster, Target};
use vaultdb_archive::{Archive, Identities};
use vaultdb_kv::Revision;

use crate::node::{restore, Keys};
use crate::past::{History, Past, Step};

/// Each kind of trouble is left out of half of the histories, so that many have only one or two.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (1..4u8).prop_map(Step::Write),
        8 => Just(Step::Upload),
        2 => Just(Step::FullBackup),
        2 => Just(Step::ChangeLeader),
        2 => Just(Step::Compact),
        2 => (prop_oneof![Just(-8i8), Just(1i8), Just(8i8)], 1..3u8).prop_map(|(hours, count)| Step::Jump(hours, count)),
        3 => (0..6u8).prop_map(Step::RollBack),
        1 => (0..6u8).prop_map(Step::Restore),
        2 => any::<u8>().prop_map(Step::Lose),
    ];
    (vec(step, 5..30), any::<[bool; 4]>()).prop_map(|(mut steps, [jumps, rolls_back, restores, loses])| {
        steps.retain(|step| match step {
            Step::Jump(..) => jumps,
            Step::RollBack(_) => rolls_back,
            Step::Restore(_) => restores,
            Step::Lose(_) => loses,
            _ => true,
        });
        steps
    })
}

struct Check<'p> {
    archive: Archive,
    lines: Vec<ArchivedCluster>,
    histories: &'p [History],
    has_jumped: bool,
    has_rolled_back: bool,
    has_lost: bool,
}

type State = (Revision, Keys);

impl Check<'_> {
    /// Without `--cluster`, and from each line that does not refuse. No state is a mixture.
    async fn restore(&self, target: Target) -> (Option<State>, Vec<State>) {
        let names = self.lines.iter().map(|line| Some(line.name(&self.lines)));
        let mut states = Vec::new();
        for name in names.chain([None]) {
            let restored = restore(&self.archive, &Identities::default(), name.as_deref(), target).await;
            states.push(restored.ok().map(|(revision, keys, _)| (revision, keys)));
        }
        for (revision, keys) in states.iter().flatten() {
            let has_been = |history: &History| history.states.get(revision) == Some(keys);
            assert!(self.histories.iter().any(has_been), "{target} is a state that never was");
        }
        let unnamed = states.pop().unwrap();
        assert!(self.lines.len() != 1 || unnamed == states[0], "the only line needs no name for {target}");
        (unnamed, states.into_iter().flatten().collect())
    }

    async fn newest(&self, is_spoiled: bool) {
        let (unnamed, named) = self.restore(Target::Newest).await;
        let running = self.histories.last().unwrap().states.clone().pop_last().unwrap();
        assert!(is_spoiled || named.contains(&running), "the running cluster has no backup");
        if let Some((revision, keys)) = unnamed {
            // Nothing tells that the very last objects are gone.
            let listed = self.lines.iter().flat_map(|line| line.catalog.objects());
            assert_eq!(Some(revision), listed.map(|object| object.revision).max());
            assert!(is_spoiled || (revision, keys) == running, "the newest state is another cluster's");
        }
    }

    async fn revisions(&self, history: &History) {
        for &revision in &history.archived {
            let (unnamed, named) = self.restore(Target::Revision(revision)).await;
            assert!(named.iter().chain(&unnamed).all(|(found, _)| *found == revision));
            if !self.has_lost {
                let expected = (revision, history.states[&revision].clone());
                assert!(named.contains(&expected), "revision {revision} is refused");
                assert!(
                    unnamed.map_or(self.has_rolled_back, |state| state == expected),
                    "revision {revision}"
                );
            }
        }
    }

    async fn times(&self, history: &History) {
        // Lost objects may be all that showed a jump, or that another history had that time.
        let is_certain = !self.has_lost || (!self.has_jumped && !self.has_rolled_back);
        for (&unix_ms, &revision) in &history.times {
            let (unnamed, named) = self.restore(Target::Time { unix_ms }).await;
            let expected = (revision, history.states[&revision].clone());
            let is_right = named.iter().chain(&unnamed).all(|state| *state == expected);
            assert!(is_right || !is_certain, "the time of revision {revision} gives {named:?}");
            let is_plain = !self.has_lost && !self.has_jumped;
            let is_due = is_plain && history.in_segments.contains(&revision);
            assert!(!is_due || !named.is_empty(), "the time of revision {revision} is refused");
        }
    }

    async fn verify(&self) {
        for line in &self.lines {
            let verified = verify(&self.archive, &Identities::default(), line.clone(), drop).await.unwrap();
            assert_eq!(verified.damage, [], "in {}", line.id);
        }
    }
}

async fn live_and_restore(steps: &[Step], spoiled: &[(u8, bool)]) {
    let mut past = Past::begin();
    for step in steps {
        past.take(*step).await;
    }
    past.end().await;
    let has = |is_kind: fn(&Step) -> bool| steps.iter().any(is_kind);
    for is_spoiled in [false, true] {
        for &(number, keeps_name) in spoiled.iter().filter(|_| is_spoiled) {
            past.spoil(number, keeps_name).await;
        }
        let archive = past.store.intact();
        let check = Check {
            lines: list_clusters(&archive, None).await.unwrap_or_default(),
            archive,
            histories: &past.histories,
            has_jumped: has(|step| matches!(step, Step::Jump(..))),
            has_rolled_back: has(|step| matches!(step, Step::RollBack(_))),
            has_lost: is_spoiled || has(|step| matches!(step, Step::Lose(_))),
        };
        assert!(check.lines.len() <= past.histories.len(), "a line was begun without need");
        if !is_spoiled {
            check.verify().await;
        }
        check.newest(is_spoiled).await;
        for history in &past.histories {
            check.revisions(history).await;
            check.times(history).await;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 100,
        rng_seed: RngSeed::Fixed(41),
        max_shrink_iters: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn each_restore_equals_the_model_or_is_refused_for_a_reason(
        steps in steps(),
        spoiled in vec(any::<(u8, bool)>(), 1..3),
    ) {
        actix_rt::System::new().block_on(live_and_restore(&steps, &spoiled));
    }
}
