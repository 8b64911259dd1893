//! The settings of sites and of the continuous backup.

use crate::{load, Config, FlagValue, Sources};

fn with(settings: &[(&'static str, &str)]) -> Result<Config, String> {
    let all = settings.iter().chain(&[("id", "n"), ("data_dir", "/d")]);
    let flags = all.map(|(key, value)| FlagValue { key, shown: key, value: value.into() }).collect();
    load(Sources { flags, ..Sources::default() }).map_err(|error| error.to_string())
}

#[test]
fn contradictions_are_refused() {
    for (settings, named) in [
        (&[("tiebreaker", "true"), ("learner", "true")][..], "remove tiebreaker or learner"),
        (&[("tiebreaker", "true"), ("leader_priority", "1")], "remove tiebreaker or leader_priority"),
        (&[("leader_priority", "101")], "from 0 to 100"),
        (&[("zone", "")], "is not a zone"),
        (&[("backup_recipient", "age1abc")], "also set backup_to"),
    ] {
        let outcome = with(settings);
        assert!(outcome.as_ref().is_err_and(|error| error.contains(named)), "{outcome:?}");
    }
}

#[test]
fn a_private_key_is_no_recipient_and_is_not_shown() {
    let recipients =
        |keys| with(&[("backup_to", "/b"), ("backup_recipient", keys)]).map(|c| c.backup_recipient);
    assert_eq!(recipients("age1abc, age1def"), Ok(vec!["age1abc".into(), "age1def".into()]));
    let refused = recipients("age1abc,AGE-SECRET-KEY-1ABC");
    assert!(refused.is_err_and(|error| error.contains("age-keygen -y") && !error.contains("SECRET")));
}
