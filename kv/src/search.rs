//! Finds a text in keys and values.

use memchr::memmem::Finder;

#[derive(Debug, Clone)]
pub struct Search {
    /// The text is in lower case if the case is ignored. The box keeps listings without a search small.
    finder: Box<Finder<'static>>,
    ignores_case: bool,
}

impl Search {
    /// Only the letters of ASCII have a case, because keys and values are bytes.
    pub fn new(text: &[u8], ignores_case: bool) -> Self {
        let text = if ignores_case { text.to_ascii_lowercase() } else { text.to_vec() };
        Self { finder: Box::new(Finder::new(&text).into_owned()), ignores_case }
    }

    pub fn text(&self) -> &[u8] {
        self.finder.needle()
    }

    pub fn ignores_case(&self) -> bool {
        self.ignores_case
    }

    /// Returns the offset of the first match. The time is linear in the length of `bytes`.
    pub fn find(&self, bytes: &[u8]) -> Option<usize> {
        if self.ignores_case {
            self.finder.find(&bytes.to_ascii_lowercase())
        } else {
            self.finder.find(bytes)
        }
    }
}

impl PartialEq for Search {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text() && self.ignores_case == other.ignores_case
    }
}

impl Eq for Search {}
