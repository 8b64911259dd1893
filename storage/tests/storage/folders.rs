//! What listings of one level and searches read from the disk.

use vaultdb_kv::{version, Command, Key, ListQuery, PageRequest, Search, Value};

use crate::common::history::{apply, reopen};
use crate::common::store::open;

#[test]
fn a_folder_costs_one_key_and_a_search_reads_values_that_are_stored_apart() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let set = |key: String, value: Value| Command::Set { pairs: vec![(Key::new(key).unwrap(), value)] };
    let mut commands = vec![Command::RaiseVersion { to: version::AUTHORS }];
    commands.extend((0..3_000).map(|number| set(format!("{}/{number}", number % 3), Value::new())));
    commands.push(set("1/large".into(), format!("{:60000}needle", "").into()));
    let revision = apply(&store, &commands).last().unwrap().revision;
    let store = reopen(store, dir.path());
    for view in [store.view().unwrap(), store.view_at(revision).unwrap()] {
        let list = |query| {
            let request = PageRequest {
                query,
                after: None,
                items_max: 100,
                bytes_max: 1_000,
                encode: |item, body| body.extend(item.key),
            };
            let page = view.page(&request).unwrap();
            (String::from_utf8(page.body).unwrap(), page.passed)
        };
        let level = ListQuery { separator: Some("/".into()), ..ListQuery::default() };
        assert_eq!(list(level.clone()), ("0/1/2/".into(), 3));
        assert_eq!(list(ListQuery { reverse: true, ..level }), ("2/1/0/".into(), 3));
        let search = ListQuery {
            search: Some(Search::new(b"needle", false)),
            keys_only: true,
            ..ListQuery::default()
        };
        assert_eq!(list(search), ("1/large".into(), 3_001));
    }
}
