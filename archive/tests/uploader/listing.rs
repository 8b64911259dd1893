//! What a reader finds in a directory while the uploader writes to it.

use futures::FutureExt;
use object_store::ObjectStoreExt;

use crate::faulty_store::FaultyStore;

#[tokio::test]
async fn a_segment_that_one_listing_misses_is_no_gap() {
    let store = FaultyStore::default();
    let objects = store.objects.clone();
    let show = move |revisions: [u64; 2]| {
        for revision in revisions {
            let name = format!("c/changes/{revision:020}-1000-{}-1000.segment", revision - 1);
            objects.put(&name.into(), "x".into()).now_or_never().unwrap().unwrap();
        }
    };
    // The first listing misses the segment 3, and the second one the segment 5.
    show([2, 4]);
    store.fail(move |_, path| {
        if path.contains("changes") {
            show([3, 6]);
        }
        None
    });
    let catalog = store.archive().catalog("c").await.unwrap();
    assert_eq!(Vec::from_iter(catalog.objects().map(|segment| segment.revision)), [2, 3, 4]);
}
