//! `corelog group list`.

use clap::Args;
use serde_json::json;

use super::GroupAdmin;
use crate::exit::Failure;
use crate::output::{Table, show, text_or_dash};

/// Group states as spelled in the protocol.
const STATES: [&str; 8] =
    ["Stable", "Empty", "PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling", "NotReady", "Dead"];

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  corelog group list\n  corelog group list --state stable,empty --json")]
pub(super) struct List {
    /// Filter by comma-separated states: stable, empty, preparing-rebalance, completing-rebalance, ...
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = state)]
    state: Vec<String>,
    /// Filter by comma-separated group types
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',', value_parser = ["classic", "consumer", "share", "streams"])]
    types: Vec<String>,
}

/// Parses a group state, ignoring case, `-` and `_`.
fn state(text: &str) -> Result<String, String> {
    let text = text.replace(['-', '_'], "");
    match STATES.iter().find(|state| state.eq_ignore_ascii_case(&text)) {
        Some(state) => Ok((*state).to_owned()),
        None => Err(format!("unknown group state; expected one of {}", STATES.join(", "))),
    }
}

impl List {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let mut groups = group_admin.list(&self.state)?;
        groups.retain(|group| {
            // Older brokers have only classic groups, and report no type.
            let kind = if group.kind.is_empty() { "classic" } else { &group.kind };
            self.types.is_empty() || self.types.iter().any(|wanted| wanted.eq_ignore_ascii_case(kind))
        });

        show(|out| {
            if group_admin.json {
                let mut entries = Vec::new();
                for group in &groups {
                    entries.push(json!({
                        "group": group.id,
                        "state": group.state,
                        "type": group.kind.to_lowercase(),
                        "protocolType": group.protocol_type,
                    }));
                }
                return out.json(&entries.into());
            }
            if groups.is_empty() && out.is_terminal() {
                return out.line("no groups found; `corelog consume TOPIC --group GROUP` creates one");
            }

            let mut table = Table::new(&["GROUP", "STATE", "TYPE", "PROTOCOL"]);
            for group in &groups {
                table.row([
                    group.id.clone(),
                    text_or_dash(&group.state),
                    text_or_dash(&group.kind.to_lowercase()),
                    text_or_dash(&group.protocol_type),
                ]);
            }
            out.table(&table)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_states() {
        for text in ["preparing-rebalance", "PreparingRebalance", "PREPARING_REBALANCE"] {
            assert_eq!(state(text).as_deref(), Ok("PreparingRebalance"));
        }
        assert!(state("busy").unwrap_err().contains("Stable, Empty"));
    }
}
