//! Encryption and tokens of this node: whether it has them, and everything that it needs for them.
//!
//! Invariant: a node that other machines can reach runs without them only if it was told to.

mod cluster_secret;
mod first_steps;
mod mode;
mod node_security;
mod own_certificate;
mod stored_secret;

pub use cluster_secret::admin_credential;
pub use first_steps::print_first_steps;
pub use mode::{keep_secrets, was_started, Mode};
pub use node_security::Security;
pub use stored_secret::find_damaged_secret;
