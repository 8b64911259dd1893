//! `GET /`: the dashboard, one document that loads nothing else. Its data comes from the HTTP API.

use std::sync::LazyLock;
use vaultdb_kv::Sha256;

use actix_web::http::header::{HeaderValue, CONTENT_SECURITY_POLICY};
use base64::prelude::{Engine as _, BASE64_STANDARD};

use crate::options::WebOptions;
use crate::response::reply::{Media, Reply};

const HTML: &str = include_str!("index.html");
const STYLE: &str = concat!(
    include_str!("styles/base.css"),
    include_str!("styles/cluster.css"),
    include_str!("styles/keys.css"),
    include_str!("styles/usage.css"),
    include_str!("styles/users.css")
);
/// Each script uses only those before it.
const SCRIPT: &str = concat!(
    include_str!("scripts/dom.js"),
    include_str!("scripts/format.js"),
    include_str!("scripts/access.js"),
    include_str!("scripts/rights.js"),
    include_str!("scripts/command.js"),
    include_str!("scripts/tokens.js"),
    include_str!("scripts/cluster_state.js"),
    include_str!("scripts/diagnosis.js"),
    include_str!("scripts/summary.js"),
    include_str!("scripts/node_cards.js"),
    include_str!("scripts/safeguards.js"),
    include_str!("scripts/diagram.js"),
    include_str!("scripts/traffic.js"),
    include_str!("scripts/time_axis.js"),
    include_str!("scripts/charts.js"),
    include_str!("scripts/events.js"),
    include_str!("scripts/faults.js"),
    include_str!("scripts/first_steps.js"),
    include_str!("scripts/runbook.js"),
    include_str!("scripts/bytes.js"),
    include_str!("scripts/address.js"),
    include_str!("scripts/key_api.js"),
    include_str!("scripts/value_view.js"),
    include_str!("scripts/diff_view.js"),
    include_str!("scripts/key_editor.js"),
    include_str!("scripts/key_restore.js"),
    include_str!("scripts/key_history.js"),
    include_str!("scripts/key_tree.js"),
    include_str!("scripts/key_watch.js"),
    include_str!("scripts/key_changes.js"),
    include_str!("scripts/key_search.js"),
    include_str!("scripts/key_table.js"),
    include_str!("scripts/key_folder.js"),
    include_str!("scripts/key_browser.js"),
    include_str!("scripts/treemap.js"),
    include_str!("scripts/callers.js"),
    include_str!("scripts/slow_requests.js"),
    include_str!("scripts/usage_map.js"),
    include_str!("scripts/usage.js"),
    include_str!("scripts/leases.js"),
    include_str!("scripts/user_dialog.js"),
    include_str!("scripts/users.js"),
    include_str!("scripts/own_account.js"),
    include_str!("scripts/connection.js"),
    include_str!("scripts/app.js")
);

/// The page with its style and script, and a policy that allows nothing else.
static DOCUMENT: LazyLock<(String, HeaderValue)> = LazyLock::new(|| {
    let page = HTML.replace("/*style*/", STYLE).replace("/*script*/", SCRIPT);
    let policy = format!(
        "default-src 'none'; style-src '{}'; script-src '{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
        csp_hash(STYLE),
        csp_hash(SCRIPT)
    );
    (page, HeaderValue::try_from(policy).expect("hashes and words are visible characters"))
});

pub(crate) fn page(options: &WebOptions) -> Reply {
    let (_, policy) = &*DOCUMENT;
    Reply::bytes(Media::Html, html(&options.node_name, options.insecure))
        .with_header(CONTENT_SECURITY_POLICY, policy.clone())
}

fn html(node_name: &str, insecure: bool) -> String {
    let page = DOCUMENT.0.replace("{{insecure}}", if insecure { "" } else { "hidden" });
    page.replace("{{node}}", &escape(node_name))
}

/// How a policy refers to an inline element (CSP level 3, section 2.3.1).
fn csp_hash(content: &str) -> String {
    format!("sha256-{}", BASE64_STANDARD.encode(Sha256::of(content)))
}

fn escape(text: &str) -> String {
    let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    escaped.replace('"', "&quot;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node's name is escaped, and the page loads nothing.
    #[test]
    fn page_is_self_contained() {
        let page = html("<b onclick='x'>\"&", true);
        assert!(page.contains("&lt;b onclick=&#39;x&#39;&gt;&quot;&amp;") && !page.contains("<b onclick"));
        assert!(!page.contains("{{") && !page.contains("/*style*/") && !page.contains("/*script*/"));
        for forbidden in ["src=", "url(", "@import", "https://", "innerHTML", "insertAdjacentHTML", "eval("] {
            assert!(!page.contains(forbidden), "{forbidden}");
        }
    }

    /// The example of the CSP specification.
    #[test]
    fn hashes_are_those_of_browsers() {
        let known = "sha256-qznLcsROx4GACP2dm0UCKCzCG+HiZ1guq6ZZDob/Tng=";
        assert_eq!(csp_hash("alert('Hello, world.');"), known);
    }
}
