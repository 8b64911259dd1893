//! Fresh reads on any node (Ongaro 2014, §6.4): a read waits until the local store has applied the read index. The leader
//! returns it, and a majority of the voters confirms that there is no later leader.

pub mod barrier;
pub mod batches;
pub mod confirmation;
mod majority;
