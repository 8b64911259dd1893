//! A node that follows a source in memory.

mod control;
mod copy;
mod promotion;
mod reads;
mod restored;
mod standby;
mod stream;
