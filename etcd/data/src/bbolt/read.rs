//! Reads the buckets of a bbolt file, whose pages have no checksums.
//!
//! Invariant: a walk reads no more pages than the file has, and yields its keys in strictly ascending order or fails.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use vaultdb_kv::limits::VALUE_BYTES_MAX_MAX;

use super::page::{
    Header, Meta, BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, META_BYTES, META_PAGES,
};
use crate::error::{damaged, refused, Result};
use crate::section::{read_bytes, Section};

/// The keys of etcd fill a branch with dozens of children, so real trees have about five levels.
const DEPTH_MAX: usize = 16;
/// The largest value that VaultDB takes, with room for its key.
const ENTRY_BYTES_MAX: u64 = VALUE_BYTES_MAX_MAX as u64 + (64 << 10);

type Visit<'v> = &'v mut dyn FnMut(&[u8], Bytes) -> Result<()>;

#[derive(Debug)]
pub(crate) struct BoltFile {
    file: Arc<File>,
    meta: Meta,
}

impl BoltFile {
    /// `bytes`: the size without what follows the pages.
    pub(crate) fn open(file: Arc<File>, bytes: u64) -> Result<Self> {
        let read_meta = |offset: u64| -> Result<Meta> {
            let place = offset + HEADER_BYTES as u64..offset + (HEADER_BYTES + META_BYTES) as u64;
            if place.end > bytes {
                return Err(damaged(format!("it ends after {bytes} bytes")));
            }
            let meta = Meta::decode(&read_bytes(&mut Section::open(&file, place, 0), META_BYTES)?);
            meta.ok_or_else(|| damaged(format!("the meta page at byte {offset} is invalid")))
        };
        // bbolt makes do with one valid page, but that may be the one of an earlier state.
        let first = read_meta(0)?;
        let second = read_meta(first.page_bytes.into())?;
        let meta = if second.transaction > first.transaction { second } else { first };
        match meta.pages.saturating_mul(meta.page_bytes.into()) {
            needed if needed > bytes => Err(damaged(format!("it ends after {bytes} of {needed} bytes"))),
            _ => Ok(Self { file, meta }),
        }
    }

    pub(crate) fn scan(&self, bucket: &str, mut visit: impl FnMut(&[u8], Bytes) -> Result<()>) -> Result<()> {
        self.walk(0, &mut visit).bucket(bucket)
    }

    /// For small buckets: it reads all of it.
    pub(crate) fn get(&self, bucket: &str, wanted: &str) -> Result<Option<Bytes>> {
        let mut found = None;
        self.scan(bucket, keep(wanted, &mut found))?;
        Ok(found)
    }

    pub(crate) fn last_key(&self, bucket: &str) -> Result<Option<Vec<u8>>> {
        let mut ignore = |_: &[u8], _| Ok(());
        let mut walk = Walk { only_last_leaf: true, ..self.walk(0, &mut ignore) };
        walk.bucket(bucket)?;
        if walk.last_key.is_none() {
            // The format allows an empty leaf.
            (walk.only_last_leaf, walk.pages_left) = (false, self.meta.pages);
            walk.bucket(bucket)?;
        }
        Ok(walk.last_key)
    }

    fn walk<'w>(&'w self, flags: u32, visit: Visit<'w>) -> Walk<'w> {
        Walk { bolt: self, flags, visit, only_last_leaf: false, pages_left: self.meta.pages, last_key: None }
    }
}

fn keep<'k>(wanted: &'k str, found: &'k mut Option<Bytes>) -> impl FnMut(&[u8], Bytes) -> Result<()> + 'k {
    move |key, value| {
        if key == wanted.as_bytes() {
            *found = Some(value);
        }
        Ok(())
    }
}

struct Walk<'w> {
    bolt: &'w BoltFile,
    /// What all elements of leaves must have. etcd does not nest buckets.
    flags: u32,
    visit: Visit<'w>,
    only_last_leaf: bool,
    pages_left: u64,
    last_key: Option<Vec<u8>>,
}

impl Walk<'_> {
    fn bucket(&mut self, name: &str) -> Result<()> {
        let mut found = None;
        self.bolt.walk(IS_BUCKET, &mut keep(name, &mut found)).page(self.bolt.meta.root, 0)?;
        let missing = || refused(format!("it has no bucket \"{name}\", so it is damaged or not from etcd"));
        let found = found.ok_or_else(missing)?;
        let malformed = || damaged(format!("the bucket \"{name}\" is malformed"));
        let (mut head, inline) = found.split_at_checked(BUCKET_BYTES).ok_or_else(malformed)?;
        if let root @ 1.. = head.get_u64_le() {
            return self.page(root, 0);
        }
        let (header, mut rest) = inline.split_at_checked(HEADER_BYTES).ok_or_else(malformed)?;
        match Header::decode(header) {
            header @ Header { kind: LEAF, .. } => {
                self.elements(&header, inline.len() as u64, &mut rest).map(drop)
            }
            _ => Err(malformed()),
        }
    }

    fn page(&mut self, id: u64, depth: usize) -> Result<()> {
        let BoltFile { file, meta: Meta { page_bytes, pages, .. } } = self.bolt;
        let (page_bytes, pages) = (u64::from(*page_bytes), *pages);
        if !(META_PAGES..pages).contains(&id) {
            return Err(damaged(format!("it refers to page {id}, but has only pages 2 to {pages}")));
        }
        let mut source = Section::open(file, id * page_bytes..pages * page_bytes, page_bytes as usize);
        let header = Header::decode(&read_bytes(&mut source, HEADER_BYTES)?);
        let span = u64::from(header.overflow) + 1;
        let is_node = header.kind == LEAF || (header.kind == BRANCH && header.elements > 0);
        if header.id != id || !is_node || span > pages - id {
            return Err(damaged(format!("the header of page {id} is invalid")));
        }
        if depth > DEPTH_MAX || span > self.pages_left {
            return Err(damaged(format!("the pages above page {id} do not form a tree")));
        }
        self.pages_left -= span;
        let children = self.elements(&header, span * page_bytes, &mut source)?;
        let skipped = if self.only_last_leaf { children.len().saturating_sub(1) } else { 0 };
        children[skipped..].iter().try_for_each(|child| self.page(*child, depth + 1))
    }

    /// Visits those of a leaf, or returns the children of a branch. `bytes`: the size with the header, which was read.
    fn elements(&mut self, header: &Header, bytes: u64, source: &mut impl Read) -> Result<Vec<u64>> {
        let malformed = || damaged(format!("the elements of page {} are malformed", header.id));
        let table_bytes = usize::from(header.elements) * ELEMENT_BYTES;
        let (mut children, mut end) = (Vec::new(), (HEADER_BYTES + table_bytes) as u64);
        if end > bytes {
            return Err(malformed());
        }
        for (number, mut element) in read_bytes(source, table_bytes)?.chunks(ELEMENT_BYTES).enumerate() {
            let flags = (header.kind == LEAF).then(|| element.get_u32_le());
            let (offset, key_bytes) = (element.get_u32_le(), element.get_u32_le());
            let value_bytes = if flags.is_some() { element.get_u32_le() } else { 0 };
            let begin = (HEADER_BYTES + number * ELEMENT_BYTES) as u64 + u64::from(offset);
            let entry_bytes = u64::from(key_bytes) + u64::from(value_bytes);
            if begin != end || entry_bytes > bytes - end || flags.is_some_and(|flags| flags != self.flags) {
                return Err(malformed());
            }
            end += entry_bytes;
            if flags.is_none() {
                children.push(element.get_u64_le());
                continue;
            }
            if entry_bytes > ENTRY_BYTES_MAX {
                return Err(refused(format!(
                    "it has a record of {entry_bytes} bytes, but a value may have at most {VALUE_BYTES_MAX_MAX}: \
                     delete it in etcd, and compact the history"
                )));
            }
            let key = read_bytes(source, key_bytes as usize)?;
            if self.last_key.as_ref().is_some_and(|last| *last >= key) {
                return Err(damaged(format!("the keys of page {} are out of order", header.id)));
            }
            (self.visit)(&key, read_bytes(source, value_bytes as usize)?.into())?;
            self.last_key = Some(key);
        }
        Ok(children)
    }
}
