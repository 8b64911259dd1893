//! docs/reference/settings.md lists every setting with its real default and range.

use crate::raw::Raw;
use crate::schema::{Config, Setting, SETTINGS};

const PAGE: &str = include_str!("../../docs/reference/settings.md");

/// The cells of each row: setting, default, range, meaning.
fn rows() -> impl Iterator<Item = Vec<&'static str>> {
    let rows = PAGE.lines().filter(|line| line.starts_with("| `"));
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect())
}

fn with(setting: &Setting, value: &str) -> Result<Config, String> {
    let mut config = Config::default();
    (setting.set)(&mut config, &Raw::Text(value.trim_matches('`').into()))?;
    Ok(config)
}

/// The configurations at both ends of a range that is written as `LOW to HIGH`.
fn ends(setting: &Setting, range: &str) -> Vec<Result<Config, String>> {
    range.split_whitespace().step_by(2).take(2).map(|end| with(setting, end)).collect()
}

#[test]
fn the_page_has_every_setting_with_its_default_and_range() {
    assert_eq!(rows().count(), SETTINGS.len());
    for setting in SETTINGS {
        let key = setting.key;
        let row = rows().find(|row| row[0].trim_matches('`') == key);
        let row = row.unwrap_or_else(|| panic!("{key} is missing"));
        if row[1].starts_with('`') {
            assert_eq!(with(setting, row[1]), Ok(Config::default()), "the default of {key}");
        }
        // The error for an invalid number states the range.
        let error = with(setting, "-1").err().unwrap_or_default();
        let range = error.split_once(" from ").map_or("", |(_, range)| range);
        assert_eq!(ends(setting, row[2]), ends(setting, range), "the range of {key} is {range}");
    }
}
