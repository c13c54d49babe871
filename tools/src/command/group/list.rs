//! `corelog group list`.

use super::{GroupAdmin, text_or_dash};
use crate::exit::Failure;
use crate::output::{Table, show};
use clap::Args;
use serde_json::{Value, json};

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
    let is_same = |state: &&str| state.eq_ignore_ascii_case(&text.replace(['-', '_'], ""));
    let found = STATES.iter().find(|state| is_same(state));
    found
        .map(|state| (*state).to_owned())
        .ok_or_else(|| format!("unknown group state; expected one of {}", STATES.join(", ")))
}

impl List {
    pub(super) fn run(&self, group_admin: &mut GroupAdmin) -> Result<(), Failure> {
        let mut groups = group_admin.list(&self.state)?;
        // Older brokers have only classic groups, and report no type.
        let has_type =
            |kind: &str, it: &String| it.eq_ignore_ascii_case(if kind.is_empty() { "classic" } else { kind });
        groups.retain(|group| self.types.is_empty() || self.types.iter().any(|it| has_type(&group.kind, it)));
        show(|out| {
            if group_admin.json {
                let groups: Vec<_> = groups
                    .iter()
                    .map(|group| {
                        json!({
                            "group": group.id,
                            "state": group.state,
                            "type": group.kind.to_lowercase(),
                            "protocolType": group.protocol_type,
                        })
                    })
                    .collect();
                return out.json(&Value::from(groups));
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
