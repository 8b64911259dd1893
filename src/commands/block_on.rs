//! Runs a request on the main thread.

use std::future::Future;

use crate::failure::Failure;

/// # Errors
/// Those of `request`.
pub fn block_on<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::Other(format!("cannot start: {e}")))?;
    let result = runtime.block_on(request);
    // A name lookup has no timeout: its thread is left behind.
    runtime.shutdown_background();
    result
}
