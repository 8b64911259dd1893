//! Shows what can be restored from an archive.

use serde_json::{json, Value};
use vaultdb_archive::read::ArchivedCluster;
use vaultdb_archive::{cluster_of, line_of, Archive, Catalog, Gap, Object, Point, Span};
use vaultdb_kv::units::show_size;

pub fn text(clusters: &[ArchivedCluster]) -> String {
    clusters.iter().map(|line| line_text(line, clusters)).collect::<Vec<_>>().join("\n\n")
}

fn line_text(line: &ArchivedCluster, all: &[ArchivedCluster]) -> String {
    let (cluster_id, name, catalog) = (cluster_of(&line.id), line.name(all), &line.catalog);
    let Totals { fulls, segments, bytes, encrypted } = Totals::of(catalog);
    let encryption = match encrypted {
        0 => "not encrypted",
        all if all == fulls + segments => "encrypted",
        _ => "partly encrypted",
    };
    let mut lines = vec![
        format!("cluster_id: {cluster_id}"),
        format!("objects: {fulls} full, {segments} with changes, {}, {encryption}", show_size(bytes)),
    ];
    if name != cluster_id {
        lines.insert(
            1,
            format!("line: {name}, one of several timelines: the cluster's disks were rolled back or copied"),
        );
    }
    let mut gaps = catalog.gaps().into_iter();
    for Span { first, last } in catalog.spans() {
        lines.push(format!("restorable: {first} to {last}"));
        lines.extend(gaps.next().map(|gap| format!("gap: {gap}")));
    }
    if fulls == 0 {
        lines.push("restorable: nothing, because there is no full backup".into());
    }
    lines.join("\n")
}

pub fn json(archive: &Archive, clusters: &[ArchivedCluster]) -> Value {
    let point = |Point { revision, time_ms }| json!({ "revision": revision, "time_ms": time_ms });
    let span = |Span { first, last }| json!({ "first": point(first), "last": point(last) });
    let gap =
        |gap: Gap| json!({ "after": point(gap.after), "before": point(gap.before), "open": gap.is_open });
    let cluster = |ArchivedCluster { id, catalog }: &ArchivedCluster| {
        let Totals { fulls, segments, bytes, encrypted } = Totals::of(catalog);
        let full = |found @ &Object { revision, time_ms, bytes, .. }| json!({ "revision": revision, "time_ms": time_ms, "bytes": bytes, "url": archive.url(id, found) });
        json!({
            "cluster_id": cluster_of(id),
            "line": line_of(id),
            "spans": catalog.spans().into_iter().map(span).collect::<Value>(),
            "gaps": catalog.gaps().into_iter().map(gap).collect::<Value>(),
            "full_backups": catalog.objects().filter(|found| found.is_full()).map(full).collect::<Value>(),
            "segments": segments,
            "bytes": bytes,
            "encrypted": encrypted == fulls + segments,
        })
    };
    json!({ "clusters": clusters.iter().map(cluster).collect::<Value>() })
}

struct Totals {
    fulls: usize,
    segments: usize,
    bytes: u64,
    encrypted: usize,
}

impl Totals {
    fn of(catalog: &Catalog) -> Self {
        let count = |is_counted: fn(&&Object) -> bool| catalog.objects().filter(is_counted).count();
        Self {
            fulls: count(|object| object.is_full()),
            segments: count(|object| !object.is_full()),
            bytes: catalog.objects().map(|object| object.bytes).sum(),
            encrypted: count(|object| object.is_encrypted),
        }
    }
}
