//! Refuses requests that other web sites send through a browser, and explains why.

use actix_web::http::header::HeaderValue;
use actix_web::HttpRequest;
use vaultdb_edge::Foreign;

use crate::problem::{Code, Problem};
use crate::request::key_path::echo;
use crate::route::{Flag, Route};
use crate::worker::Shared;

/// # Errors
/// 421 `wrong_host` for a name that another site may own, 403 `forbidden` for a page of another origin.
pub(crate) fn refuse_foreign(shared: &Shared, route: Route, http: &HttpRequest) -> Result<(), Problem> {
    let authority = http.uri().authority().map(|target| target.as_str());
    let any_name = shared.options.tls.is_some() || route.has(Flag::AnyHost);
    let values = |name| http.headers().get_all(name).map(HeaderValue::as_bytes);
    let checked = shared.edge.browser_guard.check(authority, values, any_name);
    checked
        .map_err(explain)
        .map_err(|problem| if http.method().is_safe() { problem } else { problem.of_write() })
}

fn explain(foreign: Foreign<'_>) -> Problem {
    match foreign {
        Foreign::Host(name) => {
            let detail = format!(
                "{} is not a known name of this node: use its IP address, or add the name to --allowed-host, \
                 or in etcd mode to VAULTDB_ALLOWED_HOSTS",
                echo(name.as_bytes())
            );
            Problem::new(Code::WrongHost, detail)
        }
        Foreign::Origin { origin, host } => {
            let detail = format!(
                "the origin {} does not match the host {}; a proxy must forward the Host header",
                echo(origin),
                echo(host.as_bytes())
            );
            Problem::new(Code::Forbidden, detail)
        }
        Foreign::Site => {
            let detail = "web pages of other sites may link to this node, but not use or embed its data";
            Problem::new(Code::Forbidden, detail)
        }
    }
}
