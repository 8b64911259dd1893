//! Reads a range of keys page by page. Unlike a stream, a page can be requested again, and the reader may pause.
//!
//! A node of another release refuses a cursor, and so does a cluster that was recovered since. The listing then goes on from its
//! revision and its last key.

use bytes::Bytes;
use serde::Deserialize;
use vaultdb_kv::Revision;

use crate::client::Response;
use crate::error::RequestError;
use crate::failover::{json, Failover, Served};
use crate::item::Item;
use crate::request::Request;

/// Only a search can lose its view this often without finding a key.
const RESUMES_WITHOUT_PROGRESS_MAX: usize = 10;

/// A listing returns keys in byte order, all as of one revision.
#[derive(Debug)]
pub struct Listing {
    nodes: Failover,
    /// The request names no revision.
    request: Request,
    revision: Revision,
    first_page: Option<Vec<Item>>,
    cursor: Option<String>,
    /// This endpoint has the view that the cursor names. Others serve its pages from their history.
    endpoint: usize,
    /// The last key or folder that was returned.
    last: Bytes,
    /// How often the listing was resumed since it last returned a key.
    resumes: usize,
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Item>,
    next: Option<String>,
    revision: Revision,
}

impl Listing {
    pub(crate) async fn begin(
        nodes: &Failover,
        request: Request,
        revision: Option<Revision>,
    ) -> Result<Self, RequestError> {
        let Served { answer: Page { items, next, revision }, cluster, endpoint } =
            nodes.read(request.clone().at(revision), json).await?;
        let nodes = nodes.continuing(cluster);
        let first_page = Some(items);
        Ok(Self {
            nodes,
            request,
            revision,
            first_page,
            cursor: next,
            endpoint,
            last: Bytes::new(),
            resumes: 0,
        })
    }

    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns `None` after the last page.
    ///
    /// # Errors
    /// With the code `compacted`, the revision is no longer in the history: begin a new listing. Otherwise another call tries again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Item>>, RequestError> {
        let mut items = match (self.first_page.take(), &self.cursor) {
            (Some(items), _) => items,
            (None, Some(cursor)) => self.read_page(self.request.clone().query("cursor", cursor)).await?,
            (None, None) => return Ok(None),
        };
        // A listing that was resumed begins with the last key.
        items.retain(|item| item.key > self.last);
        if let Some(last) = items.last() {
            self.last = last.key.clone();
            self.resumes = 0;
        }
        Ok(Some(items))
    }

    async fn read_page(&mut self, request: Request) -> Result<Vec<Item>, RequestError> {
        let served = match self.nodes.read(request.clone(), json::<Page>).await {
            Err(error)
                if error.code() == Some("cursor_expired") && self.resumes < RESUMES_WITHOUT_PROGRESS_MAX =>
            {
                let resumed = self.resume(request).await?;
                self.resumes += 1;
                self.endpoint = resumed.endpoint;
                resumed
            }
            served => served?,
        };
        self.cursor = served.answer.next;
        Ok(served.answer.items)
    }

    async fn resume(&self, by_cursor: Request) -> Result<Served<Page>, RequestError> {
        let rest = self.request.clone().at(Some(self.revision)).query("start", &self.last);
        match self.nodes.read(rest, json).await {
            // The node with the view may only have been slow, and it needs no history.
            Err(error) if error.code() == Some("compacted") => {
                let served = self.nodes.only(self.endpoint).read(by_cursor, json).await.map_err(|_| error)?;
                self.nodes.prefer(self.endpoint);
                Ok(Served { endpoint: self.endpoint, ..served })
            }
            served => served,
        }
    }
}

/// Asks for a stream of one line. After a page, the node would keep its view for a minute, and with it the space of deleted keys.
pub(crate) async fn read_first_key(
    nodes: &Failover,
    listing: Request,
) -> Result<Option<Bytes>, RequestError> {
    let request =
        listing.query("keys_only", "true").query("limit", "1").header("accept", "application/x-ndjson");
    let decode = |response: Response| match response.body.is_empty() {
        true => Ok(None),
        false => json::<Item>(response).map(|item| Some(item.key)),
    };
    Ok(nodes.read(request, decode).await?.answer)
}
