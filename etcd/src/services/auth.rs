//! The service `Auth`. A user is the name of an access token, and the password is the token.

use vaultdb_edge::{audit_name, Caller};
use vaultdb_kv::Principal;

use crate::answer::AnswerBody;
use crate::call::Call;
use crate::error::Error;
use crate::proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, AuthenticateRequest, AuthenticateResponse,
};

/// The user of admin tokens from the cluster secret, which have no name.
const ADMIN_USER: &str = "root";

pub(crate) fn status(_: AuthStatusRequest, call: &Call) -> AnswerBody {
    let header = call.worker.header(call.worker.node.revision());
    call.reply(&AuthStatusResponse { header, enabled: call.worker.is_secure(), auth_revision: 1 })
}

/// Returns the password as the token for later requests. So there are no sessions, and it is valid on all nodes.
pub(crate) async fn authenticate(request: AuthenticateRequest, call: &mut Call) -> Result<AnswerBody, Error> {
    if !call.worker.is_secure() {
        return Err(Error::AUTH_NOT_ENABLED);
    }
    call.names.push(audit_name(request.name.as_bytes()));
    call.caller = Caller::with_token(Some(&request.password));
    if let Err(error) = call.admit().await {
        let is_wrong = [Error::NO_TOKEN, Error::INVALID_TOKEN].contains(&error);
        return Err(if is_wrong { Error::AUTH_FAILED } else { error });
    }
    match call.caller.principal() {
        Some(Principal::Token(token)) if token.name == request.name => {}
        Some(Principal::Admin) if request.name == ADMIN_USER => {}
        _ => return Err(Error::AUTH_FAILED),
    }
    let header = call.worker.header(call.worker.node.revision());
    Ok(call.reply(&AuthenticateResponse { header, token: request.password }))
}
