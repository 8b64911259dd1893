//! Counts the calls and bytes of the port as a gRPC server does: a stream is one call, however many messages it has.
//!
//! Invariant: each call that has started is counted as ended exactly once, so the difference is the number of open ones.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

use tonic::Code;

use crate::method::{Method, METHODS};
use crate::wire::Wire;

/// The status codes of gRPC are 0 to 16.
pub(crate) const CODES: usize = 17;

/// Shared by all workers.
#[derive(Default)]
pub(crate) struct Traffic {
    /// Of events and small answers that clients have not read.
    pub(crate) unsent_bytes: AtomicUsize,
    pub(crate) grpc_sent_bytes: AtomicU64,
    pub(crate) grpc_received_bytes: AtomicU64,
    calls: CallsByMethod,
}

struct CallsByMethod([Calls; METHODS.len()]);

impl Default for CallsByMethod {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Calls::default()))
    }
}

#[derive(Default)]
struct Calls {
    started: AtomicU64,
    ended: [AtomicU64; CODES],
}

pub(crate) struct CallTotals {
    pub(crate) started: u64,
    /// By status code.
    pub(crate) ended: [u64; CODES],
}

/// Counts the end of its call when it is dropped.
pub(crate) struct OpenCall {
    traffic: Arc<Traffic>,
    method: Method,
    /// `Cancelled` until the call has an outcome.
    pub(crate) code: Code,
}

impl Traffic {
    pub(crate) fn start_call(self: &Arc<Self>, method: Method) -> OpenCall {
        self.calls.0[method as usize].started.fetch_add(1, Relaxed);
        OpenCall { traffic: self.clone(), method, code: Code::Cancelled }
    }

    pub(crate) fn totals(&self, method: Method) -> CallTotals {
        let Calls { started, ended } = &self.calls.0[method as usize];
        // The ends first, so that they do not exceed the starts.
        let ended = ended.each_ref().map(|count| count.load(Relaxed));
        CallTotals { started: started.load(Relaxed), ended }
    }

    pub(crate) fn count_received(&self, wire: Wire, bytes: usize) {
        if wire == Wire::Grpc {
            self.grpc_received_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.traffic.calls.0[self.method as usize].ended[self.code as usize].fetch_add(1, Relaxed);
    }
}
