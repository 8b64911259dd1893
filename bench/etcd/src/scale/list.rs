//! Lists all objects at one revision, as an API server does when it starts: first with pages, then with `RangeStream`.
//!
//! Invariant: a list counts only if it has every key once, and none that is newer than its revision.

use std::time::{Duration, Instant};

use etcd_client::{GetOptions, GetResponse, KvClient};
use serde_json::{json, Value};
use vaultdb_bench::Plan;
use vaultdb_kv::KeyBounds;

use super::kinds::{Kind, KINDS};
use super::objects::stamp_of;
use crate::connection::connect;

const PAGE_BYTES: usize = 20_000_000;
const PAGE_TIME_MAX: Duration = Duration::from_secs(120);

/// Returns the seconds that each list has taken, or why it has failed. This blocks.
pub fn measure(plan: &Plan, nodes: usize, after: Duration) -> Value {
    std::thread::sleep(after);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can start");
    let plan = Plan { request_timeout: PAGE_TIME_MAX, ..plan.clone() };
    let [pages, stream] = [Way::Pages, Way::Stream].map(|way| {
        let began = Instant::now();
        match runtime.block_on(list(&plan, nodes, way)) {
            Ok(()) => json!(began.elapsed().as_secs_f64()),
            Err(error) => json!(error.to_string()),
        }
    });
    json!({ "pages": pages, "stream": stream })
}

#[derive(Clone, Copy)]
enum Way {
    Pages,
    Stream,
}

type Failure = Box<dyn std::error::Error>;

async fn list(plan: &Plan, nodes: usize, way: Way) -> Result<(), Failure> {
    let endpoint = plan.endpoints.last().ok_or("there is no endpoint")?;
    let mut client = connect(plan, endpoint).await?.kv_client().max_decoding_message_size(usize::MAX);
    let revision = client.get("/", None).await?.header().ok_or("there is no header")?.revision();
    for (kind, of_kind) in KINDS.iter().enumerate() {
        let mut listing = Listing { kind, revision, count: 0 };
        listing.read(&mut client, way).await?;
        if listing.count != of_kind.count(nodes) {
            return Err(format!("{} has only {} keys", of_kind.prefix, listing.count).into());
        }
    }
    Ok(())
}

struct Listing {
    kind: usize,
    revision: i64,
    count: usize,
}

impl Listing {
    async fn read(&mut self, client: &mut KvClient, way: Way) -> Result<(), Failure> {
        let kind = &KINDS[self.kind];
        let end = KeyBounds::prefix(kind.prefix.as_bytes()).upper.unwrap_or_default();
        let options = GetOptions::new().with_range(end).with_revision(self.revision);
        match way {
            Way::Pages => loop {
                let options = options.clone().with_limit((PAGE_BYTES / kind.value_bytes) as i64);
                let page = client.get(kind.key(self.count), Some(options)).await?;
                self.check(&page)?;
                if !page.more() {
                    return Ok(());
                }
            },
            Way::Stream => {
                let mut chunks = client.get_stream(kind.prefix, Some(options)).await?;
                while let Some(chunk) = chunks.message().await? {
                    self.check(&chunk)?;
                }
                Ok(())
            }
        }
    }

    fn check(&mut self, page: &GetResponse) -> Result<(), Failure> {
        for item in page.kvs() {
            let is_next = Kind::number(item.key()) == Some(self.count);
            if !is_next || item.mod_revision() > self.revision || stamp_of(self.kind, item.value()).is_none()
            {
                return Err(format!("the list is torn at {}", item.key().escape_ascii()).into());
            }
            self.count += 1;
        }
        Ok(())
    }
}
