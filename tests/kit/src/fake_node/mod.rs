//! A replica whose store is in memory, and which fails, hangs or loses its leader when a test says so.

mod behavior;
mod node;
mod replica;
mod source;

pub use behavior::{Behavior, Reaction, SentBatch};
pub use node::FakeNode;
pub use source::{FakeSource, SourceBehavior};
