//! Finds a text in keys and values.

use memchr::memmem::Finder;

#[derive(Debug, Clone)]
pub struct Search {
    /// The texts to find are in lower case if the case is ignored.
    finders: Vec<Finder<'static>>,
    ignores_case: bool,
}

impl Search {
    /// Only the letters of ASCII have a case, because keys and values are bytes.
    pub fn new(text: &[u8], ignores_case: bool) -> Self {
        Self { finders: Vec::new(), ignores_case }.or(Some(text))
    }

    /// Makes the search find another text as well.
    #[must_use]
    pub fn or(mut self, text: Option<&[u8]>) -> Self {
        if let Some(text) = text {
            let text = if self.ignores_case { text.to_ascii_lowercase() } else { text.to_vec() };
            self.finders.push(Finder::new(&text).into_owned());
        }
        self
    }

    pub fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.finders.iter().map(Finder::needle)
    }

    pub fn ignores_case(&self) -> bool {
        self.ignores_case
    }

    /// Returns the offset of the first match. The time is linear in the length of `bytes`.
    pub fn find(&self, bytes: &[u8]) -> Option<usize> {
        let find_in = |bytes: &[u8]| self.finders.iter().filter_map(|finder| finder.find(bytes)).min();
        if self.ignores_case {
            find_in(&bytes.to_ascii_lowercase())
        } else {
            find_in(bytes)
        }
    }
}

impl PartialEq for Search {
    fn eq(&self, other: &Self) -> bool {
        self.texts().eq(other.texts()) && self.ignores_case == other.ignores_case
    }
}

impl Eq for Search {}
