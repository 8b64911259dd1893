//! Prints changes in the same way for `diff`, `undo` and `import`.

use clap::Args;
use serde::Serialize;
use serde_json::Value;
use vaultdb_client::KeyDiff;

use crate::commands::data::key_diff::{show_change, show_changed_name};
use crate::commands::output::{print, print_painted, print_part, to_json, Output};
use crate::commands::pages::Pages;
use crate::failure::{Failure, EXIT_DIFFERENT};

#[derive(Debug, Clone, Copy, Args)]
pub struct DiffStyle {
    /// Also in a pipe, show the changed lines of values in place of the values
    #[arg(long)]
    lines: bool,
    /// Show which keys change, and no value
    #[arg(long, conflicts_with = "lines")]
    names_only: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    New,
    Changed,
    Deleted,
}

impl Effect {
    pub fn of(change: &KeyDiff) -> Self {
        match (&change.before, &change.after) {
            (None, _) => Self::New,
            (_, None) => Self::Deleted,
            _ => Self::Changed,
        }
    }
}

impl DiffStyle {
    pub fn is_given(self) -> bool {
        self.lines || self.names_only
    }

    /// Prints the changes, and returns their number. In JSON, they are the field `changes` after the fields of `head`.
    pub async fn print(
        self,
        head: &impl Serialize,
        mut changes: impl Pages<KeyDiff>,
        output: Output,
        is_shown: impl Fn(&KeyDiff) -> Result<bool, Failure>,
    ) -> Result<u64, Failure> {
        if output == Output::Json {
            print(format!(
                "{},\"changes\":[",
                to_json(head).strip_suffix('}').expect("the head is an object")
            ))?;
        }
        let mut count = 0;
        'pages: while let Some(page) = changes.next_page().await? {
            for change in page {
                if !is_shown(&change)? {
                    continue;
                }
                count += 1;
                let wants_more = match output {
                    Output::Json => {
                        print_part(format!("{}{}", if count > 1 { "," } else { "" }, self.json_of(&change)))?
                    }
                    Output::Text if self.names_only => print_painted(&show_changed_name(&change))?,
                    Output::Text => print_painted(&show_change(&change, self.lines))?,
                };
                if !wants_more {
                    break 'pages;
                }
            }
        }
        if output == Output::Json {
            print("]}\n")?;
        }
        Ok(count)
    }

    fn json_of(self, change: &KeyDiff) -> Value {
        let mut json = serde_json::to_value(change).expect("a change has only strings as names");
        let fields = json.as_object_mut().expect("a change is an object");
        if self.names_only {
            fields.retain(|name, _| name.starts_with("key"));
        }
        fields.insert("change".into(), serde_json::json!(Effect::of(change)));
        json
    }
}

/// Ends a command that was given `--exit-code`.
pub fn exit_if_different(wants_exit_code: bool, changes: u64) -> Result<(), Failure> {
    match wants_exit_code && changes > 0 {
        true => Err(Failure::Exit(EXIT_DIFFERENT)),
        false => Ok(()),
    }
}
