//! The contents of the secret that holds a stack's variables.

use std::collections::{BTreeMap, BTreeSet};

use agent_member::{identity::IdentityHandle, secrets};
use api::documents::sources::{StackVariable, Variables};
use ledger::{
    Ledger, MAX_SECRET_BYTES,
    stacks::{Release, StackKey, variables_secret},
};
use model::error::Refusal;
use serde::{Deserialize, Serialize};

/// The number of the set that has no variables. It is not stored, so a stack without variables needs no secret.
const EMPTY_SET: u64 = 0;

/// The variables of a stack's releases.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    /// The sets that releases name in `Release::variables`.
    sets: BTreeMap<u64, Variables>,
    /// The last change that `covey env` has made to each variable.
    replacements: BTreeMap<String, Replacement>,
}

/// A change that also applies to all earlier sets, so that no rollback restores a leaked password.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Replacement {
    /// `None` if the variable was removed.
    variable: Option<StackVariable>,
    /// The newest set at the time of the change.
    newest_set: u64,
}

impl History {
    /// Decrypts the variables of a stack. Those that were lost with an earlier authority count as missing.
    pub(super) fn open(
        identity: &IdentityHandle,
        ledger: &Ledger,
        stack: &StackKey,
    ) -> Result<History, Refusal> {
        let key = variables_secret(stack);
        let record =
            ledger.secrets.get(&key).filter(|record| !secrets::is_value_lost(identity, &record.sealed));
        let Some(record) = record else { return Ok(History::default()) };
        // The parser's message could quote a value.
        serde_json::from_slice(&secrets::open(identity, &record.sealed)?).map_err(|_| {
            let hint = format!("`covey secret rm {key}` deletes them, and `covey up` stores yours");
            Refusal::conflict(format!("the stored variables of {stack} cannot be read"), &hint)
        })
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, Refusal> {
        serde_json::to_vec(self).map_err(Refusal::failed)
    }

    fn newest_set(&self) -> u64 {
        self.sets.last_key_value().map_or(EMPTY_SET, |(number, _)| *number)
    }

    /// Returns the number of a release's set, or of the newest set if there is no such release or set.
    pub(super) fn set_of(&self, release: Option<&Release>) -> u64 {
        let number = release.and_then(|release| release.variables);
        number
            .filter(|it| *it == EMPTY_SET || self.sets.contains_key(it))
            .unwrap_or_else(|| self.newest_set())
    }

    fn recorded(&self, set: u64) -> Variables {
        self.sets.get(&set).cloned().unwrap_or_default()
    }

    /// Returns a set with the changes that `covey env` has made since.
    pub(super) fn in_effect(&self, set: u64) -> Variables {
        let mut variables = self.recorded(set);
        for (name, later) in self.replacements.iter().filter(|(_, later)| set <= later.newest_set) {
            match &later.variable {
                Some(variable) => variables.insert(name.clone(), variable.clone()),
                None => variables.remove(name),
            };
        }
        variables
    }

    /// Returns the names whose values in a set are no longer in effect.
    pub(super) fn replaced_in(&self, set: u64) -> Vec<String> {
        let recorded = self.recorded(set);
        let in_effect = self.in_effect(set);
        let differs = |name: &&String| {
            recorded.get(*name).map(|it| &it.value) != in_effect.get(*name).map(|it| &it.value)
        };
        self.replacements.keys().filter(differs).cloned().collect()
    }

    /// Records that `covey env` has given these names the values in `variables`, or has removed them.
    pub(super) fn replace<'a>(&mut self, names: impl IntoIterator<Item = &'a String>, variables: &Variables) {
        let newest_set = self.newest_set();
        for name in names {
            self.replacements
                .insert(name.clone(), Replacement { variable: variables.get(name).cloned(), newest_set });
        }
    }

    /// Returns the number of the set with these variables. If the set is new, forgets those that are not in `used`.
    pub(super) fn add(&mut self, variables: Variables, used: &BTreeSet<u64>) -> u64 {
        let is_same = |set: &u64| self.recorded(*set) == variables && self.in_effect(*set) == variables;
        if let Some(set) = self.sets.keys().rev().copied().chain([EMPTY_SET]).find(is_same) {
            return set;
        }
        let number = self.newest_set() + 1;
        self.sets.retain(|set, _| used.contains(set));
        self.sets.insert(number, variables);
        number
    }

    /// Forgets the oldest sets until the rest fits into a secret. Large `env_file`s must not block all further releases.
    pub(super) fn shrink(&mut self, needed: &[u64]) -> Result<(), Refusal> {
        let newest = self.newest_set();
        while self.encode()?.len() > MAX_SECRET_BYTES {
            let Some(oldest) = self.sets.keys().copied().find(|set| *set != newest && !needed.contains(set))
            else {
                let message = format!("the variables are too large (limit {} MiB)", MAX_SECRET_BYTES >> 20);
                return Err(Refusal::invalid(message).with_hint("move large values into Compose `secrets`"));
            };
            self.sets.remove(&oldest);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use api::documents::sources::VariableOrigin;

    use super::*;

    fn password(value: &str) -> Variables {
        [("PW".to_owned(), StackVariable::new(value.into(), VariableOrigin::DotEnv))].into()
    }

    #[test]
    fn unchanged_variables_keep_their_number_and_no_variables_need_no_secret() {
        let mut history = History::default();
        assert_eq!(history.add(Variables::new(), &BTreeSet::new()), EMPTY_SET);
        assert_eq!(history, History::default());
        assert_eq!(history.add(password("a"), &BTreeSet::new()), 1);
        assert_eq!(history.add(password("a"), &[1].into()), 1);
    }

    #[test]
    fn a_replaced_value_is_never_restored_but_a_later_one_is_used() {
        let mut history = History::default();
        let first = history.add(password("leaked"), &BTreeSet::new());
        history.replace(password("new").keys(), &password("new"));
        let later = history.add(password("newer"), &[first].into());
        assert_eq!(history.in_effect(first), password("new"));
        assert_eq!(history.replaced_in(first), ["PW"]);
        assert_eq!(history.in_effect(later), password("newer"));
    }
}
