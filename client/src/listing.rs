//! Reads a range of keys page by page. Unlike a stream, a page can be requested again, and the reader may pause.

use serde::Deserialize;
use vaultdb_kv::Revision;

use crate::error::RequestError;
use crate::failover::{json, Failover, Served};
use crate::item::Item;
use crate::request::Request;

/// Keys in byte order, all as of one revision.
#[derive(Debug)]
pub struct Listing {
    /// A cursor is valid only on the node that issued it.
    node: Failover,
    request: Request,
    revision: Revision,
    first_page: Option<Vec<Item>>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Item>,
    next: Option<String>,
    revision: Revision,
}

impl Listing {
    pub(crate) async fn begin(nodes: &Failover, request: Request) -> Result<Self, RequestError> {
        let Served { answer: Page { items, next, revision }, endpoint } =
            nodes.read(request.clone(), json).await?;
        Ok(Self { node: nodes.pinned(endpoint), request, revision, first_page: Some(items), cursor: next })
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// `None` after the last page.
    ///
    /// # Errors
    /// If the node that began the listing has failed, or the last call was over 60 seconds ago. Begin a new listing then.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Item>>, RequestError> {
        if let Some(items) = self.first_page.take() {
            return Ok(Some(items));
        }
        let Some(cursor) = &self.cursor else { return Ok(None) };
        let page: Page = self.node.read(self.request.clone().query("cursor", cursor), json).await?.answer;
        self.cursor = page.next;
        Ok(Some(page.items))
    }
}
