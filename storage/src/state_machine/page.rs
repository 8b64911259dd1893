//! Fills a page of a listing from the records of a scan.

use vaultdb_kv::{KeyBounds, ListItem, Page, PageFiller, PageRequest};

use crate::engine::interface::VisitAttributed;
use crate::error::ReadFailure;
use crate::history::value_batch::ValueBatch;
use crate::state::record::{Content, Position};

/// Fills one page. `scan` gets the bounds and whether to go in reverse. `load` returns the blobs at some positions, in that order.
pub(super) fn fill_page<V: AsRef<[u8]>>(
    request: &PageRequest,
    scan: impl Fn(KeyBounds, bool, VisitAttributed<'_>) -> Result<(), ReadFailure>,
    load: impl Fn(&[Position]) -> Result<Vec<V>, ReadFailure>,
) -> Result<Page, ReadFailure> {
    let mut filler = PageFiller::new(request);
    let mut batch = ValueBatch::default();
    while let Some(bounds) = filler.next_range() {
        scan(bounds, request.query.reverse, &mut |key, header, stored, attribution| {
            if !header.exists() {
                return Ok(true);
            }
            let attribution = if request.query.with_attribution { attribution } else { &[] };
            let value = match stored {
                Content::Blob { .. } if !request.query.needs_value(key) => Content::Inline(&[][..]),
                Content::Blob { bytes } if request.query.omits_blobs => {
                    return Ok(filler.push_without_blob(
                        ListItem { attribution, ..header.list_item(key, &[]) },
                        header.position.into(),
                        bytes,
                    ));
                }
                stored => stored,
            };
            if let Some(item) = batch.add(key, header, value, attribution) {
                return Ok(filler.push(item));
            }
            // The batch is loaded as soon as it may complete the page, so that at most one blob is read in vain.
            if batch.is_full() || filler.may_end_scan(batch.records(), batch.bytes(), key) {
                return move_to_page(&mut batch, &mut filler, &load);
            }
            Ok(true)
        })?;
        move_to_page(&mut batch, &mut filler, &load)?;
    }
    Ok(filler.finish())
}

/// Returns `false` if the filler has ended the scan.
fn move_to_page<V: AsRef<[u8]>>(
    batch: &mut ValueBatch,
    filler: &mut PageFiller<'_>,
    load: impl Fn(&[Position]) -> Result<Vec<V>, ReadFailure>,
) -> Result<bool, ReadFailure> {
    filler.reserve(batch.records(), batch.bytes());
    batch.drain(load, |item| filler.push(item))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::cell::RefCell;

    use vaultdb_kv::backup::encode_record;
    use vaultdb_kv::ListQuery;

    use super::*;
    use crate::state::record::Header;

    /// The revision of a key is its index plus one.
    type Store = Vec<(Vec<u8>, Vec<u8>)>;

    /// Returns the page, and the number of values in each batch.
    fn page(store: &Store, request: &PageRequest, blob_from_bytes: usize) -> (Page, Vec<usize>) {
        let scan = |bounds: KeyBounds, _, visit: VisitAttributed<'_>| {
            for (revision, (key, value)) in (1..).zip(store).filter(|(_, (key, _))| bounds.contains(key)) {
                let value = match value.len() >= blob_from_bytes {
                    true => Content::Blob { bytes: value.len() as u32 },
                    false => Content::Inline(&value[..]),
                };
                if !visit(key, Header::plain(revision), value, &[])? {
                    break;
                }
            }
            Ok(())
        };
        let batches = RefCell::new(Vec::new());
        let load = |positions: &[Position]| {
            batches.borrow_mut().push(positions.len());
            Ok(Vec::from_iter(positions.iter().map(|position| &store[position.revision as usize - 1].1)))
        };
        let page = fill_page(request, scan, load).unwrap();
        (page, batches.into_inner())
    }

    fn request(query: ListQuery, items_max: usize, bytes_max: usize) -> PageRequest {
        PageRequest { query, after: None, items_max, bytes_max, encode: encode_record }
    }

    #[test]
    fn a_page_does_not_depend_on_where_its_values_are_stored() {
        for seed in 0..1_000_usize {
            let store = Store::from_iter((0..40).map(|number| {
                let key = format!("{}{}{number:02}", number / 4, ["-", "/"][number / 2 % 2]);
                (key.into_bytes(), vec![number as u8; (seed + 1) * (number + 3) % 19])
            }));
            let separator = (seed % 2 == 0).then(|| "/".into());
            let query = ListQuery { separator, keys_only: seed % 5 == 0, ..ListQuery::default() };
            let request = request(query, seed % 47 + 1, seed * 7 % 701);
            assert_eq!(page(&store, &request, 10).0, page(&store, &request, usize::MAX).0, "{request:?}");
        }
    }

    #[test]
    fn omitted_values_are_named_and_not_loaded() {
        let store = Store::from_iter([5, 50, 6, 60, 70].map(|bytes| (vec![bytes], vec![0; bytes.into()])));
        let query = ListQuery { omits_blobs: true, ..ListQuery::default() };
        let (page, batches) = page(&store, &request(query, 4, usize::MAX), 10);
        let omitted = Vec::from_iter(page.blobs.iter().map(|blob| (blob.item, blob.id.revision, blob.bytes)));
        assert_eq!(omitted, [(1, 2, 50), (3, 4, 60)]);
        assert!(batches.is_empty());
    }

    #[test]
    fn values_are_loaded_together_and_at_most_one_is_wasted() {
        let store = Store::from_iter((0..200).map(|number| (vec![number], vec![number; 9_999])));
        let batches =
            |items_max, bytes_max| page(&store, &request(ListQuery::default(), items_max, bytes_max), 0).1;
        assert_eq!(batches(7, usize::MAX), [8]);
        assert_eq!(batches(usize::MAX, 50_000), [6]);
        assert_eq!(batches(usize::MAX, usize::MAX), [105, 95]);
    }
}
