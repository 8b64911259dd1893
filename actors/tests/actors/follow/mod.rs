//! A node that follows a source in memory.

mod control;
mod copy;
mod reads;
mod standby;
mod stream;
