//! What operators can ask about the settings of a cluster.

use std::collections::BTreeMap;

use hyper::Method;
use serde::de::DeserializeOwned;

use crate::error::{RequestError, WriteError};
use crate::failover::Failover;
use crate::request::Request;

const CONFIG: &str = "/v1/config";

/// From [`crate::Cluster::settings`]. Each answer has all settings, as a type with the fields that you need.
#[derive(Debug, Clone)]
pub struct Settings(pub(crate) Failover);

impl Settings {
    pub async fn get<T: DeserializeOwned>(&self) -> Result<T, RequestError> {
        self.0.read_json(Request::new(Method::GET, CONFIG)).await
    }

    /// Changes all of them or none. `None` leaves a setting to the flags of the nodes again.
    pub async fn change<T: DeserializeOwned>(
        &self,
        values: &BTreeMap<&str, Option<&str>>,
    ) -> Result<T, WriteError> {
        self.0.write_once(Request::post(CONFIG, values)).await
    }
}
