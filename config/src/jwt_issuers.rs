//! The services whose JWTs a node accepts: the main one of `jwt_keys`, and those of `jwt_other_issuers`.

use std::path::PathBuf;

use vaultdb_kv::member::check_node_name;

pub(crate) const USER_CLAIM_DEFAULT: &str = "sub";
/// A token may be tried with the keys of every issuer.
const OTHER_ISSUERS_MAX: usize = 16;
const FIELDS: [&str; 5] = ["label", "keys", "issuer", "audience", "user_claim"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JwtIssuer {
    /// The names of this issuer's users begin with the label. Only the main issuer has none.
    pub label: Option<String>,
    /// The file with the public keys.
    pub keys: PathBuf,
    /// The claim `iss` must equal one of these names.
    pub names: Vec<String>,
    /// The claim `aud` must contain this text.
    pub audience: String,
    /// This claim names the user.
    pub user_claim: String,
}

/// Parses the entries of `jwt_other_issuers`.
pub(crate) fn parse_others(entries: &[String]) -> Result<Vec<JwtIssuer>, String> {
    if entries.len() > OTHER_ISSUERS_MAX {
        return Err(format!("there are {} issuers, but the limit is {OTHER_ISSUERS_MAX}", entries.len()));
    }
    let mut issuers: Vec<JwtIssuer> = Vec::new();
    for entry in entries {
        let issuer = parse(entry).map_err(|reason| format!("\"{entry}\": {reason}"))?;
        // Issuers with the same label would share their users.
        if issuers.iter().any(|earlier| earlier.label == issuer.label) {
            return Err(format!("\"{entry}\": an earlier issuer has this label: choose another one"));
        }
        issuers.push(issuer);
    }
    Ok(issuers)
}

fn parse(entry: &str) -> Result<JwtIssuer, String> {
    let fields: Vec<_> = entry.split(',').map(parse_field).collect::<Result<_, _>>()?;
    let all = |wanted: &str| -> Vec<String> {
        fields.iter().filter(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned()).collect()
    };
    let optional = |name: &str| match all(name).as_slice() {
        [_, _, ..] => Err(format!("give {name} only once")),
        values => Ok(values.first().cloned()),
    };
    let required = |name: &str| optional(name)?.ok_or_else(|| format!("add the field {name}"));

    let label = required("label")?;
    check_node_name(&label).map_err(|_| "the label needs 1 to 64 letters, digits, '-', '_' or '.'")?;
    let names = all("issuer");
    if names.is_empty() {
        return Err("add the field issuer".into());
    }
    Ok(JwtIssuer {
        label: Some(label),
        keys: required("keys")?.into(),
        names,
        audience: required("audience")?,
        user_claim: optional("user_claim")?.unwrap_or_else(|| USER_CLAIM_DEFAULT.into()),
    })
}

fn parse_field(field: &str) -> Result<(&str, &str), String> {
    let parts = field.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
    parts
        .filter(|(name, value)| FIELDS.contains(name) && !value.is_empty())
        .ok_or_else(|| format!("\"{field}\" is not FIELD=VALUE with one of the fields {}", FIELDS.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EAST: &str = "label=east,keys=/k,issuer=https://a?b=c,audience=db";

    #[test]
    fn an_issuer_may_have_several_names() {
        let expected = JwtIssuer {
            label: Some("east".into()),
            keys: "/k".into(),
            names: vec!["https://a?b=c".into(), "new".into()],
            audience: "db".into(),
            user_claim: "sub".into(),
        };
        assert_eq!(parse(&format!("{EAST}, issuer=new")), Ok(expected));
    }

    #[test]
    fn a_wrong_entry_names_its_flaw() {
        for (entries, reason) in [
            (vec![EAST.replace("label=east,", "")], "add the field label"),
            (vec![EAST.replace("issuer=https://a?b=c,", "")], "add the field issuer"),
            (vec![EAST.replace("east", "a#b")], "the label needs"),
            (vec![EAST.replace("=db", "=")], "is not FIELD=VALUE"),
            (vec![format!("{EAST},user-claim=email")], "is not FIELD=VALUE"),
            (vec![format!("{EAST},keys=/other")], "give keys only once"),
            (vec![EAST.into(); 2], "an earlier issuer has this label"),
            (vec![EAST.into(); OTHER_ISSUERS_MAX + 1], "the limit is 16"),
        ] {
            assert!(parse_others(&entries).is_err_and(|error| error.contains(reason)), "{entries:?}");
        }
    }
}
