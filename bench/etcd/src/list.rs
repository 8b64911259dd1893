//! Lists a prefix once, as Kubernetes does: all pages at the revision of the first.

use etcd_client::{Client, Error, GetOptions};
use vaultdb_kv::KeyBounds;

/// Returns the number of keys. A `page` of 0 asks for all of them in one answer.
///
/// # Errors
/// The first that a request has.
pub async fn list(endpoint: &str, prefix: &str, page: i64) -> Result<usize, Error> {
    let mut client =
        Client::connect([endpoint], None).await?.kv_client().max_decoding_message_size(usize::MAX);
    let KeyBounds { mut lower, upper } = KeyBounds::prefix(prefix.as_bytes());
    let options = GetOptions::new().with_range(upper.unwrap_or(vec![0])).with_limit(page);
    let (mut count, mut revision) = (0, None);
    loop {
        let answer = client.get(lower, Some(options.clone().with_revision(revision.unwrap_or(0)))).await?;
        count += answer.kvs().len();
        revision = revision.or(answer.header().map(|header| header.revision()));
        match answer.kvs().last() {
            Some(last) if answer.more() => lower = [last.key(), &[0]].concat(),
            _ => return Ok(count),
        }
    }
}
