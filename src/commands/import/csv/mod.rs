//! Reads CSV and TSV, as spreadsheets and people write them.
//!
//! 1. `layout` finds the delimiter, the header and the two columns in the sample. `header` knows the names of columns,
//!    and `first_row` judges a row that has none of them.
//! 2. `rows` splits lines into cells, and `reader` makes records of them.
//! 3. `formula` takes back what an export did to keep cells from becoming formulas.

mod first_row;
pub mod formula;
pub mod header;
mod layout;
mod reader;
mod rows;

pub use layout::fits;
pub use reader::Csv;
pub use rows::declared_delimiter;
