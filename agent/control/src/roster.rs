//! Looks up the node that a user has named.

use ledger::Ledger;
use model::{error::Refusal, ids::NodeId};

/// Finds a node of the roster by its name, ignoring case, or by its id.
///
/// # Errors
/// `not_found`, with a suggestion if a name is similar.
pub fn find_node(ledger: &Ledger, text: &str) -> Result<NodeId, Refusal> {
    let named = ledger.roster.iter().find(|(_, member)| member.name.eq_ignore_ascii_case(text));
    let by_id = || text.parse().ok().filter(|id| ledger.roster.contains_key(id));
    if let Some(id) = named.map(|(id, _)| *id).or_else(by_id) {
        return Ok(id);
    }
    let names: Vec<&str> = ledger.roster.values().map(|member| member.name.as_str()).collect();
    let hint = match model::util::text::nearest(&text.to_lowercase(), &names) {
        Some(name) => format!("did you mean {name}? `covey node ls` lists all nodes"),
        None => "`covey node ls` lists all nodes".to_owned(),
    };
    Err(Refusal::not_found(format_args!("there is no node `{text}` in this cell"), &hint))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ledger::Member;
    use model::error::ErrorCode;

    #[test]
    fn nodes_are_found_by_name_or_id_and_others_are_suggested() {
        let mut ledger = Ledger::at_newest_level();
        for (id, name) in [(0xab, "web-1"), (0xcd, "web-2"), (0xef, "db")] {
            ledger.roster.insert(NodeId(id), Member { name: name.into(), ..Member::default() });
        }
        assert_eq!(find_node(&ledger, "web-2").unwrap(), NodeId(0xcd));
        assert_eq!(find_node(&ledger, "Web-2").unwrap(), NodeId(0xcd));
        assert_eq!(find_node(&ledger, "00000000000000ef").unwrap(), NodeId(0xef));
        let hint = |text: &str| find_node(&ledger, text).unwrap_err().hint.unwrap();
        assert!(hint("web1").starts_with("did you mean web-1?"));
        assert!(hint("dp").starts_with("did you mean db?"));
        assert!(hint("mail").starts_with("`covey node ls`"));
        assert!(
            hint("").starts_with("`covey node ls`")
                && hint("00000000000000ff").starts_with("`covey node ls`")
        );
        assert_eq!(find_node(&ledger, "x").unwrap_err().code, ErrorCode::NotFound);
    }
}
