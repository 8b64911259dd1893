//! The first steps of every administrative request: admission, parameters and a small body.

use std::time::Instant;

use actix_web::dev::Payload;
use vaultdb_edge::Permit;

use crate::handlers::body::{read_body, BodyLimit, SMALL_BODY};
use crate::problem::Problem;
use crate::request::preconditions::refuse_preconditions;
use crate::request::query::Ack;
use crate::worker::{Call, Worker};

pub(crate) struct AdminRequest {
    pub(crate) body: Vec<u8>,
    pub(crate) deadline: Instant,
    _permit: Permit,
}

impl AdminRequest {
    /// Reads the body even if the route ignores it, so that the connection can be reused.
    pub(crate) async fn read(worker: &Worker, call: &Call<'_>, payload: Payload) -> Result<Self, Problem> {
        Self::read_within(SMALL_BODY, worker, call, payload).await
    }

    pub(crate) async fn read_within(
        limit: BodyLimit,
        worker: &Worker,
        call: &Call<'_>,
        payload: Payload,
    ) -> Result<Self, Problem> {
        let permit = worker.shared.edge.admission.admit_administration()?;
        let params = call.params()?;
        if params.ack == Some(Ack::Leader) {
            return Err(Problem::parameter("ack", "leader is only supported for writes of keys"));
        }
        refuse_preconditions(call.http.headers())?;
        let deadline = call.deadline(worker, &params);
        let body = read_body(worker, call, payload, limit, &permit, deadline).await?;
        Ok(Self { body, deadline, _permit: permit })
    }
}
