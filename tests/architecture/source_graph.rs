//! Reads the sources of one crate with `syn`: which file imports which, and where methods are defined.
//! Test code is left out.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use proc_macro2::{TokenStream, TokenTree};
use syn::spanned::Spanned;
use syn::visit::{self, Visit};

use crate::attributes::{attributes, is_test};
use crate::cycles::cycles;

/// `["snapshot", "send"]` for `crate::snapshot::send`.
type ModulePath = Vec<String>;

/// More re-exports than any name passes through.
const REEXPORTS_MAX: usize = 16;

pub struct Crate {
    files: Vec<SourceFile>,
    /// Every module, inline ones included, and the file that holds it.
    modules: BTreeMap<ModulePath, usize>,
    /// What each module calls by a name of its own: `use` declarations by the name they bind.
    imported: BTreeMap<(ModulePath, String), Vec<String>>,
    /// Modules whose public names another one takes over with `use module::*`.
    globs: Vec<(ModulePath, Vec<String>)>,
    /// What is defined in which module.
    defined: BTreeSet<(ModulePath, String)>,
}

struct SourceFile {
    /// Relative to the crate's `src`.
    name: String,
    /// Paths that appear in the code, each with the module in which it does.
    paths: Vec<(ModulePath, Vec<String>)>,
    /// Types with methods here.
    implemented: BTreeSet<String>,
    functions: Vec<(String, usize)>,
}

impl Crate {
    /// Reads the crate whose root file is `root`, by following its `mod` declarations.
    pub fn read(root: &Path) -> Self {
        let mut read = Crate {
            files: Vec::new(),
            modules: BTreeMap::new(),
            imported: BTreeMap::new(),
            globs: Vec::new(),
            defined: BTreeSet::new(),
        };
        let folder = root.parent().expect("a folder").to_path_buf();
        read.read_file(root, &folder, &folder, Vec::new());
        read
    }

    /// Reads one file, whose submodules are in `folder`.
    fn read_file(&mut self, path: &Path, folder: &Path, src: &Path, module: ModulePath) {
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let syntax = syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let index = self.files.len();
        self.files.push(SourceFile {
            name: path.strip_prefix(src).expect("below src").display().to_string(),
            paths: Vec::new(),
            implemented: BTreeSet::new(),
            functions: Vec::new(),
        });
        let mut visitor =
            FileVisitor { read: self, index, module, folder: folder.to_path_buf(), below: Vec::new() };
        visitor.read.modules.insert(visitor.module.clone(), index);
        visitor.visit_file(&syntax);
        for (module, file, folder) in visitor.below {
            self.read_file(&file, &folder, src, module);
        }
    }

    /// The file that defines what `path` names when it is written in `module`, if this crate does.
    fn resolve(&self, module: &ModulePath, path: &[String], depth: usize) -> Option<usize> {
        if depth > REEXPORTS_MAX {
            return None;
        }
        let mut at = module.clone();
        let mut rest = path;
        match path.first()?.as_str() {
            "crate" => {
                at.clear();
                rest = &path[1..];
            }
            "self" => rest = &path[1..],
            "super" => {
                while rest.first().is_some_and(|first| first == "super") {
                    at.pop();
                    rest = &rest[1..];
                }
            }
            first => {
                let mut child = module.clone();
                child.push(first.to_owned());
                if !self.modules.contains_key(&child) {
                    // A name that a `use` binds counts there; only modules are followed from here.
                    let target = self.imported.get(&(module.clone(), first.to_owned()))?;
                    if path.len() < 2 || !self.is_module(module, target) {
                        return None;
                    }
                    let full: Vec<String> = target.iter().chain(&path[1..]).cloned().collect();
                    return self.resolve(module, &full, depth + 1);
                }
            }
        }
        while let Some(name) = rest.first() {
            let mut child = at.clone();
            child.push(name.clone());
            if !self.modules.contains_key(&child) {
                return self.defining_file(&at, rest, depth);
            }
            at = child;
            rest = &rest[1..];
        }
        // A module alone: what is used of it counts where it is used.
        None
    }

    fn is_module(&self, module: &ModulePath, path: &[String]) -> bool {
        let (start, rest) = match path.first().map(String::as_str) {
            Some("crate") => (Vec::new(), &path[1..]),
            Some("self") => (module.clone(), &path[1..]),
            Some("super") => (module[..module.len().saturating_sub(1)].to_vec(), &path[1..]),
            _ => (module.clone(), path),
        };
        self.modules.contains_key(&start.into_iter().chain(rest.iter().cloned()).collect::<ModulePath>())
    }

    /// Follows the re-exports of `module`.
    fn defining_file(&self, module: &ModulePath, rest: &[String], depth: usize) -> Option<usize> {
        let name = &rest[0];
        let key = (module.clone(), name.clone());
        if !self.defined.contains(&key) {
            if let Some(target) = self.imported.get(&key) {
                let full: Vec<String> = target.iter().chain(&rest[1..]).cloned().collect();
                return self.resolve(module, &full, depth + 1);
            }
            for (_, target) in self.globs.iter().filter(|(at, _)| at == module) {
                let full: Vec<String> = target.iter().chain(rest).cloned().collect();
                if let Some(file) = self.resolve(module, &full, depth + 1) {
                    return Some(file);
                }
            }
            if depth > 0 && !module.is_empty() {
                return None;
            }
        }
        self.modules.get(module).copied()
    }

    /// Which file uses which others.
    fn edges(&self) -> BTreeMap<usize, BTreeSet<usize>> {
        let mut edges: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
        for (index, file) in self.files.iter().enumerate() {
            let targets = file.paths.iter().filter_map(|(module, path)| self.resolve(module, path, 0));
            edges.entry(index).or_default().extend(targets.filter(|target| *target != index));
        }
        edges
    }

    /// Every breach of the layout rules, one sentence each.
    pub fn violations(&self) -> Vec<String> {
        let edges = self.edges();
        let names: Vec<&str> = self.files.iter().map(|file| file.name.as_str()).collect();
        let mut found = Vec::new();
        for cycle in cycles(&edges) {
            let files: Vec<&str> = cycle.iter().map(|index| names[*index]).collect();
            found.push(format!("{} files import each other: {}", files.len(), files.join(", ")));
        }

        let tops: Vec<&str> = names.iter().map(|name| name.split('/').next().expect("a name")).collect();
        let top_index = |index: usize| tops.iter().position(|top| *top == tops[index]).expect("in the list");
        let mut between: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
        for (from, targets) in &edges {
            let targets = targets.iter().map(|to| top_index(*to)).filter(|to| *to != top_index(*from));
            between.entry(top_index(*from)).or_default().extend(targets);
        }
        for cycle in cycles(&between) {
            let folders: Vec<&str> = cycle.iter().map(|index| tops[*index]).collect();
            found.push(format!("{} folders import each other: {}", folders.len(), folders.join(", ")));
        }

        for (from, targets) in &edges {
            for to in targets {
                let own = Path::new(names[*from]).with_file_name("mod.rs");
                if Path::new(names[*to]) == own {
                    found.push(format!("{} imports its own mod.rs", names[*from]));
                }
            }
        }
        for file in &self.files {
            let module_of = |name: &String| {
                self.defined.iter().any(|(module, item)| {
                    item == name
                        && self.modules.get(module).is_some_and(|index| self.files[*index].name == file.name)
                })
            };
            for name in file.implemented.iter().filter(|name| !module_of(name)) {
                found.push(format!("{} has methods of {name}, which another file defines", file.name));
            }
        }
        found
    }

    pub fn functions_longer_than(&self, lines_max: usize) -> Vec<String> {
        let mut found = Vec::new();
        for file in &self.files {
            for (name, lines) in file.functions.iter().filter(|(_, lines)| *lines > lines_max) {
                found.push(format!("{}: fn {name}: {lines} lines", file.name));
            }
        }
        found
    }
}

struct FileVisitor<'a> {
    read: &'a mut Crate,
    index: usize,
    module: ModulePath,
    folder: PathBuf,
    /// Modules with files of their own: their path, their file, and the folder of what is below them.
    below: Vec<(ModulePath, PathBuf, PathBuf)>,
}

impl FileVisitor<'_> {
    fn file(&mut self) -> &mut SourceFile {
        &mut self.read.files[self.index]
    }

    /// Finds the types that a macro declares.
    fn define_types_in(&mut self, tokens: TokenStream) {
        let mut follows_keyword = false;
        for token in tokens {
            match &token {
                TokenTree::Ident(name) if follows_keyword => self.define(name),
                TokenTree::Group(group) => self.define_types_in(group.stream()),
                _ => {}
            }
            follows_keyword = matches!(&token, TokenTree::Ident(word) if word == "struct" || word == "enum");
        }
    }

    fn define(&mut self, name: &syn::Ident) {
        self.read.defined.insert((self.module.clone(), name.to_string()));
    }

    fn record_use(&mut self, tree: &syn::UseTree, mut path: Vec<String>) {
        match tree {
            syn::UseTree::Path(part) => {
                path.push(part.ident.to_string());
                self.record_use(&part.tree, path);
            }
            syn::UseTree::Name(name) if name.ident == "self" => {
                let bound = path.last().expect("a path before self").clone();
                self.bind(bound, path);
            }
            syn::UseTree::Name(name) => {
                path.push(name.ident.to_string());
                self.bind(name.ident.to_string(), path);
            }
            syn::UseTree::Rename(name) => {
                path.push(name.ident.to_string());
                self.bind(name.rename.to_string(), path);
            }
            syn::UseTree::Glob(_) => self.read.globs.push((self.module.clone(), path)),
            syn::UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.record_use(tree, path.clone()))
            }
        }
    }

    fn bind(&mut self, name: String, path: Vec<String>) {
        let module = self.module.clone();
        self.file().paths.push((module.clone(), path.clone()));
        self.read.imported.insert((module, name), path);
    }

    fn record_function(&mut self, name: &syn::Ident, whole: proc_macro2::Span) {
        let lines = whole.end().line - whole.start().line + 1;
        self.file().functions.push((name.to_string(), lines));
    }

    /// Finds paths in the arguments of a macro, which `syn` does not parse.
    fn record_tokens(&mut self, tokens: TokenStream) {
        let mut path: Vec<String> = Vec::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => colons += 1,
                TokenTree::Ident(ident) => {
                    if colons != 2 {
                        self.record_path(std::mem::take(&mut path));
                    }
                    path.push(ident.to_string());
                    colons = 0;
                }
                other => {
                    self.record_path(std::mem::take(&mut path));
                    colons = 0;
                    if let TokenTree::Group(group) = other {
                        self.record_tokens(group.stream());
                    }
                }
            }
        }
        self.record_path(path);
    }

    fn record_path(&mut self, path: Vec<String>) {
        if path.len() > 1 {
            let module = self.module.clone();
            self.file().paths.push((module, path));
        }
    }
}

impl<'ast> Visit<'ast> for FileVisitor<'_> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        if is_test(attributes(item)) {
            return;
        }
        match item {
            syn::Item::Struct(item) => self.define(&item.ident),
            syn::Item::Enum(item) => self.define(&item.ident),
            syn::Item::Union(item) => self.define(&item.ident),
            syn::Item::Trait(item) => self.define(&item.ident),
            syn::Item::Type(item) => self.define(&item.ident),
            syn::Item::Const(item) => self.define(&item.ident),
            syn::Item::Static(item) => self.define(&item.ident),
            syn::Item::Fn(item) => {
                self.define(&item.sig.ident);
                self.record_function(&item.sig.ident, item.span());
            }
            syn::Item::Macro(item) => {
                item.ident.iter().for_each(|name| self.define(name));
                self.define_types_in(item.mac.tokens.clone());
            }
            _ => {}
        }
        visit::visit_item(self, item);
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        let mut module = self.module.clone();
        module.push(item.ident.to_string());
        if item.content.is_some() {
            let outer = std::mem::replace(&mut self.module, module.clone());
            self.read.modules.insert(module, self.index);
            visit::visit_item_mod(self, item);
            self.module = outer;
            return;
        }
        let name = item.ident.to_string();
        let folder = self.folder.join(&name);
        let flat = self.folder.join(format!("{name}.rs"));
        let file = if flat.exists() { flat } else { folder.join("mod.rs") };
        self.below.push((module, file, folder));
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.record_use(&item.tree, Vec::new());
    }

    fn visit_item_impl(&mut self, item: &'ast syn::ItemImpl) {
        if item.trait_.is_none()
            && let syn::Type::Path(path) = &*item.self_ty
        {
            let name = path.path.segments.last().expect("a type").ident.to_string();
            self.file().implemented.insert(name);
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        if !is_test(&item.attrs) {
            self.record_function(&item.sig.ident, item.span());
            visit::visit_impl_item_fn(self, item);
        }
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.record_path(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        visit::visit_path(self, &item.path);
        self.record_tokens(item.tokens.clone());
    }

    /// `pub(in crate::transport)` uses nothing.
    fn visit_visibility(&mut self, _: &'ast syn::Visibility) {}
}
