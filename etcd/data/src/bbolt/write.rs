//! Writes a bbolt file from front to back. Each tree is built from its leaves up, with one open page for each level.
//!
//! Invariant: a branch has at least two children. Otherwise bbolt panics when it deletes from the tree.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::mem::take;

use bytes::BufMut;

use super::page::{Header, Meta, BRANCH, ELEMENT_BYTES, HEADER_BYTES, IS_BUCKET, LEAF, META, META_PAGES};
use crate::sort::Entry;

const PAGE_BYTES: usize = 4096;
/// A node grows by further pages until at most this part of it is unused, because etcd's quota counts the size of the file.
const UNUSED_DIVISOR: usize = 8;

/// Writes a file with the buckets that `fill` adds.
///
/// `fill` runs twice and must do the same each time: the file begins with the size and the root, which the first run finds.
pub(crate) fn write_file(
    out: &mut dyn Write,
    fill: impl Fn(&mut Builder<'_>) -> io::Result<()>,
) -> io::Result<()> {
    let build = |out: Option<&mut dyn Write>| {
        let out = out.map(|out| out as &mut dyn Write);
        let mut builder = Builder { out, pages: META_PAGES, buckets: BTreeMap::new() };
        fill(&mut builder)?;
        let bucket = |(name, root): (&str, u64)| {
            Ok((name.into(), Value::Bytes([root, 0].map(u64::to_le_bytes).concat())))
        };
        let buckets = take(&mut builder.buckets).into_iter().map(bucket);
        builder.tree(IS_BUCKET, buckets).map(|root| (root, builder.pages))
    };
    let (root, pages) = build(None)?;
    for id in 0..META_PAGES {
        let mut page = Vec::new();
        Header { id, kind: META, elements: 0, overflow: 0 }.encode(&mut page);
        Meta { page_bytes: PAGE_BYTES as u32, root, pages, transaction: id }.encode(&mut page);
        page.resize(PAGE_BYTES, 0);
        out.write_all(&page)?;
    }
    let written = build(Some(out))?;
    assert_eq!(written, (root, pages), "both runs build the same tree");
    Ok(())
}

pub(crate) struct Builder<'o> {
    /// The output. The first run has none, and only counts the pages.
    out: Option<&'o mut dyn Write>,
    pages: u64,
    /// The root page of each bucket.
    buckets: BTreeMap<&'static str, u64>,
}

/// A key and its value.
pub(crate) type Element = (Vec<u8>, Value);

pub(crate) enum Value {
    Bytes(Vec<u8>),
    /// Only the length of the value, which is enough while the builder [is measuring](Builder::is_measuring).
    Length(usize),
}

impl Value {
    pub(crate) fn len(&self) -> usize {
        match self {
            Value::Bytes(bytes) => bytes.len(),
            Value::Length(length) => *length,
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Value::Bytes(bytes) => bytes,
            Value::Length(_) => unreachable!("only the first run takes lengths"),
        }
    }
}

/// A node of a tree. In a branch, the values are the pages of the children.
#[derive(Default)]
struct Node {
    entries: Vec<Element>,
    /// The size of the entries, without the header of the page.
    bytes: usize,
}

/// The open node of each level, from the leaves up.
struct Tree {
    levels: Vec<Node>,
    /// The flags of the elements in leaves.
    flags: u32,
}

impl Builder<'_> {
    /// Writes a bucket. The keys must ascend.
    pub(crate) fn bucket(
        &mut self,
        name: &'static str,
        entries: impl IntoIterator<Item = io::Result<Entry>>,
    ) -> io::Result<()> {
        let elements = entries.into_iter().map(|entry| entry.map(|(key, value)| (key, Value::Bytes(value))));
        self.bucket_of_elements(name, elements)
    }

    /// Returns whether this is the first run, which needs only the lengths of the values.
    pub(crate) fn is_measuring(&self) -> bool {
        self.out.is_none()
    }

    /// Like [`Builder::bucket`], for values that are expensive to read.
    pub(crate) fn bucket_of_elements(
        &mut self,
        name: &'static str,
        elements: impl IntoIterator<Item = io::Result<Element>>,
    ) -> io::Result<()> {
        let root = self.tree(0, elements)?;
        self.buckets.insert(name, root);
        Ok(())
    }

    /// Writes a tree, and returns its root page.
    fn tree(
        &mut self,
        flags: u32,
        entries: impl IntoIterator<Item = io::Result<Element>>,
    ) -> io::Result<u64> {
        let mut tree = Tree { levels: vec![Node::default()], flags };
        for entry in entries {
            self.add(&mut tree, 0, entry?)?;
        }
        // Closing a node adds it to its parent, which may add a level. The node that is left at the top is the root.
        let mut level = 0;
        while level + 1 < tree.levels.len() {
            self.close(&mut tree, level)?;
            level += 1;
        }
        self.write(level, flags, &tree.levels[level].entries)
    }

    fn add(&mut self, tree: &mut Tree, level: usize, entry: Element) -> io::Result<()> {
        if level == tree.levels.len() {
            tree.levels.push(Node::default());
        }
        let node = &mut tree.levels[level];
        let used = HEADER_BYTES + node.bytes;
        let unused = used.next_multiple_of(PAGE_BYTES) - used;
        let is_full = entry_bytes(level, &entry) > unused && unused <= used / UNUSED_DIVISOR;
        // A full branch passes its last child on to the next branch, so that this has two children even if no more follow.
        let is_branch = level > 0;
        if is_full && (!is_branch || node.entries.len() > 2) {
            let passed_on = if is_branch { node.entries.pop() } else { None };
            self.close(tree, level)?;
            if let Some(child) = passed_on {
                tree.levels[level].push(level, child);
            }
        }
        tree.levels[level].push(level, entry);
        Ok(())
    }

    /// Writes the open node of a level, which is not empty, and adds it to its parent.
    fn close(&mut self, tree: &mut Tree, level: usize) -> io::Result<()> {
        let mut entries = take(&mut tree.levels[level]).entries;
        let id = self.write(level, tree.flags, &entries)?;
        self.add(tree, level + 1, (entries.swap_remove(0).0, Value::Bytes(id.to_le_bytes().into())))
    }

    /// Writes a node, and returns the id of its first page.
    fn write(&mut self, level: usize, flags: u32, entries: &[Element]) -> io::Result<u64> {
        let bytes = HEADER_BYTES + entries.iter().map(|entry| entry_bytes(level, entry)).sum::<usize>();
        let id = self.pages;
        let pages = bytes.div_ceil(PAGE_BYTES);
        let is_leaf = level == 0;
        self.pages += pages as u64;
        let Some(out) = &mut self.out else { return Ok(id) };
        let mut table = Vec::with_capacity(HEADER_BYTES + entries.len() * ELEMENT_BYTES);
        let kind = if is_leaf { LEAF } else { BRANCH };
        let elements = u16::try_from(entries.len()).expect("a node is full at eight pages");
        Header { id, kind, elements, overflow: pages as u32 - 1 }.encode(&mut table);
        let mut offset = entries.len() * ELEMENT_BYTES;
        for entry @ (key, value) in entries {
            if is_leaf {
                table.put_u32_le(flags);
            }
            table.put_u32_le(offset as u32);
            table.put_u32_le(key.len() as u32);
            match is_leaf {
                true => table.put_u32_le(value.len() as u32),
                false => table.put_slice(value.bytes()),
            }
            // An offset counts from its own element, and the next element is one nearer to the data.
            offset = offset + entry_bytes(level, entry) - 2 * ELEMENT_BYTES;
        }
        out.write_all(&table)?;
        for (key, value) in entries {
            out.write_all(key)?;
            out.write_all(if is_leaf { value.bytes() } else { &[] })?;
        }
        out.write_all(&[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes])?;
        Ok(id)
    }
}

impl Node {
    fn push(&mut self, level: usize, entry: Element) {
        self.bytes += entry_bytes(level, &entry);
        self.entries.push(entry);
    }
}

fn entry_bytes(level: usize, (key, value): &Element) -> usize {
    ELEMENT_BYTES + key.len() + if level == 0 { value.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bbolt::BoltFile;

    /// Long keys give trees of several levels, whose last nodes have every size.
    #[test]
    fn trees_read_back_and_no_branch_has_a_single_child() {
        for count in 0..100_u8 {
            let entries =
                Vec::from_iter((0..count).map(|n| (vec![n; 900], vec![n; usize::from(n % 3) * 30])));
            let mut bytes = Vec::new();
            write_file(&mut bytes, |file| file.bucket("b", entries.iter().cloned().map(Ok)))
                .expect("written");
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let header = Header::decode(rest);
                assert!(header.kind != BRANCH || header.elements >= 2, "{count} keys");
                rest = &rest[(header.overflow as usize + 1) * PAGE_BYTES..];
            }
            let mut file = tempfile::tempfile().expect("a file");
            file.write_all(&bytes).expect("written");
            let (file, mut found) =
                (BoltFile::open(file.into(), bytes.len() as u64).expect("valid"), Vec::new());
            let scanned = file.scan("b", |key, value| {
                found.push((key.to_vec(), value.to_vec()));
                Ok(())
            });
            assert!(scanned.is_ok() && found == entries, "{count} keys: {scanned:?}");
            assert_eq!(file.last_key("b").expect("valid"), entries.last().map(|(key, _)| key.clone()));
        }
    }
}
