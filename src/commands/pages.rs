//! Lets the commands print keys and changes in the same way, whether they come from a cluster or from a backup.

use vaultdb_client::{Diff, Item, KeyDiff, Listing};

use crate::failure::Failure;

/// A page from a backup ends when it reaches one of these.
const PAGE_ITEMS_MAX: usize = 1_000;
const PAGE_BYTES_MAX: usize = 256 << 10;

pub trait Pages<T> {
    /// `None` after the last page.
    async fn next_page(&mut self) -> Result<Option<Vec<T>>, Failure>;
}

impl Pages<Item> for Listing {
    async fn next_page(&mut self) -> Result<Option<Vec<Item>>, Failure> {
        Ok(Listing::next_page(self).await?)
    }
}

impl Pages<KeyDiff> for Diff {
    async fn next_page(&mut self) -> Result<Option<Vec<KeyDiff>>, Failure> {
        Ok(Diff::next_page(self).await?)
    }
}

pub struct Paged<I>(pub I);

impl<I: Iterator<Item = Result<Item, Failure>>> Pages<Item> for Paged<I> {
    async fn next_page(&mut self) -> Result<Option<Vec<Item>>, Failure> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while page.len() < PAGE_ITEMS_MAX && bytes < PAGE_BYTES_MAX {
            let Some(item) = self.0.next().transpose()? else { break };
            bytes += item.value.as_ref().map_or(0, |value| value.len());
            page.push(item);
        }
        Ok(Some(page).filter(|page| !page.is_empty()))
    }
}

/// Changes are printed one by one anyway.
impl<I: Iterator<Item = Result<KeyDiff, Failure>>> Pages<KeyDiff> for Paged<I> {
    async fn next_page(&mut self) -> Result<Option<Vec<KeyDiff>>, Failure> {
        Ok(self.0.next().transpose()?.map(|change| vec![change]))
    }
}
