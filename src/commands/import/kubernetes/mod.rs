//! Reads the ConfigMaps and Secrets of Kubernetes.
//!
//! 1. `tree` holds the whole input, within limits, since kubectl writes the kind of an object after its data. It reads
//!    JSON, and `yaml` reads YAML.
//! 2. `objects` makes records of the ConfigMaps and Secrets in it.

mod objects;
mod tree;
mod yaml;

pub use objects::read;
pub use tree::{Content, Node};
pub use yaml::from_yaml;
