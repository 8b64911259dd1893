//! `GET /openapi.json`: the HTTP API as OpenAPI 3.1, a file that tests hold against routes, codes and answers.

use crate::response::reply::{Media, Reply};

const DOCUMENT: &str = include_str!("openapi.json");

pub(crate) fn document() -> Reply {
    Reply::bytes(Media::Json, DOCUMENT)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::{json, Value};
    use vaultdb_kv::limits::{LIST_ITEMS_DEFAULT, LIST_ITEMS_MAX};

    use super::*;
    use crate::problem::CODES;
    use crate::route::{Access, MethodRow, Row, Verb, ROUTES};

    fn document() -> Value {
        serde_json::from_str(DOCUMENT).expect("JSON")
    }

    /// The document has each route with the methods that it supports and the grants that they need. `HEAD` is mentioned once,
    /// for all.
    #[test]
    fn routes_are_complete() {
        let document = document();
        let paths = document["paths"].as_object().expect("an object");
        for &Row { route, pattern, methods, .. } in ROUTES {
            let item = paths.get(pattern).and_then(Value::as_object);
            let operations = item.into_iter().flatten().filter(|(key, _)| *key != "parameters");
            let described: BTreeSet<_> = operations
                .map(|(verb, operation)| (verb.clone(), operation["security"].to_string()))
                .collect();
            let security = |(verb, access, _): &MethodRow| {
                (verb.as_str().to_ascii_lowercase(), security(*verb, *access).to_string())
            };
            assert_eq!(described, methods.iter().map(security).collect::<BTreeSet<_>>(), "{route:?}");
        }
        assert_eq!(paths.len(), ROUTES.len() - 1, "all but the unknown route");
    }

    /// Every route accepts `timeout`. It is described where it has an effect.
    #[test]
    fn query_parameters_are_complete() {
        let document = document();
        for &Row { route, pattern, methods, .. } in ROUTES {
            for (verb, ..) in methods {
                let operation = &document["paths"][pattern][verb.as_str().to_ascii_lowercase()];
                let parameters = operation["parameters"].as_array().into_iter().flatten().map(|parameter| {
                    let pointer =
                        parameter["$ref"].as_str().map(|reference| reference.trim_start_matches('#'));
                    pointer.and_then(|pointer| document.pointer(pointer)).unwrap_or(parameter)
                });
                let in_query = parameters.filter(|parameter| parameter["in"] == "query");
                let names = in_query.filter_map(|parameter| parameter["name"].as_str());
                let described: BTreeSet<_> = names.chain(["timeout"]).collect();
                assert_eq!(described, route.parameters(*verb).collect(), "{verb:?} {pattern}");
            }
        }
    }

    fn security(verb: Verb, access: Access) -> Value {
        match access {
            Access::Public => json!([]),
            Access::Identity => json!([{"token": []}]),
            Access::KeysOfRequest if !verb.is_read() => json!([{"token": ["write"]}]),
            Access::ReadKey | Access::KeysOfRequest => json!([{"token": ["read"]}]),
            Access::WriteKey => json!([{"token": ["write"]}]),
            Access::Metrics | Access::Monitor => json!([{"token": ["monitor"]}, {"token": ["operator"]}]),
            Access::Operator | Access::Compact | Access::ListLeases => {
                json!([{"token": ["operator"]}])
            }
            Access::Admin | Access::AdminOrOwn => json!([{"token": ["admin"]}]),
            Access::Join => json!([{"token": ["join"]}]),
            Access::AnyWrite => json!([{"token": ["write"]}]),
            Access::JoinOrOperator => json!([{"token": ["join"]}, {"token": ["operator"]}]),
        }
    }

    #[test]
    fn constants_are_current() {
        let document = document();
        assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
        let codes = Vec::from_iter(CODES.iter().map(|(_, name, _)| name));
        let schemas = &document["components"]["schemas"];
        assert_eq!(schemas["Problem"]["properties"]["code"]["enum"], json!(codes.as_slice()));
        let limit = &document["components"]["parameters"]["limit"]["schema"];
        assert_eq!(
            (&limit["default"], &limit["maximum"]),
            (&json!(LIST_ITEMS_DEFAULT), &json!(LIST_ITEMS_MAX))
        );
    }

    /// Every reference resolves, and every component is used.
    #[test]
    fn references_resolve() {
        let document = document();
        let mut used = BTreeSet::new();
        let mut todo = vec![&document];
        while let Some(value) = todo.pop() {
            match value {
                Value::Object(fields) => {
                    if let Some(reference) = fields.get("$ref").and_then(Value::as_str) {
                        let pointer = reference.trim_start_matches('#');
                        assert!(document.pointer(pointer).is_some(), "{reference}");
                        used.insert(pointer.to_owned());
                    }
                    todo.extend(fields.values());
                }
                Value::Array(items) => todo.extend(items),
                _ => {}
            }
        }
        let components = document["components"].as_object().expect("an object");
        for (kind, components) in components.iter().filter(|(kind, _)| *kind != "securitySchemes") {
            for name in components.as_object().expect("an object").keys() {
                assert!(used.contains(&format!("/components/{kind}/{name}")), "{kind}/{name} is unused");
            }
        }
    }
}
