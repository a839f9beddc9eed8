//! Keeps the fields of a task's specification that this version does not know, at any depth (PROTOCOL 266).

use alloc::{
    boxed::Box,
    collections::BTreeMap,
    string::{String, ToString as _},
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::{Value, value};

use super::TaskSpec;

/// Fields that a later version has written, each below the names and list positions that lead to it.
///
/// They have no effect in this version, so all values are equal.
#[derive(Debug, Clone, Default)]
pub struct LaterFields(Option<Box<Later>>);

#[derive(Debug, Clone)]
enum Later {
    Field(Value),
    Below(BTreeMap<String, Later>),
}

impl PartialEq for LaterFields {
    fn eq(&self, _: &LaterFields) -> bool {
        true
    }
}

impl Eq for LaterFields {}

impl Later {
    /// What `read` has and `known` lacks.
    fn between(read: Value, known: &Value) -> Option<Later> {
        let below: BTreeMap<_, _> = match (read, known) {
            (Value::Object(read), Value::Object(known)) => {
                let later = |(name, value)| match known.get(&name) {
                    Some(known) => Some((name, Later::between(value, known)?)),
                    None => Some((name, Later::Field(value))),
                };
                read.into_iter().filter_map(later).collect()
            }
            (Value::Array(read), Value::Array(known)) => {
                let pairs = read.into_iter().zip(known).enumerate();
                pairs
                    .filter_map(|(at, (read, known))| Some((at.to_string(), Later::between(read, known)?)))
                    .collect()
            }
            _ => return None,
        };
        (!below.is_empty()).then_some(Later::Below(below))
    }

    /// Never replaces a value.
    fn add_to(&self, known: &mut Value) {
        let Later::Below(below) = self else { return };
        for (name, later) in below {
            let inner = match (&mut *known, later) {
                (Value::Object(known), Later::Field(value)) => {
                    Some(known.entry(name).or_insert_with(|| value.clone()))
                }
                (Value::Array(known), _) => name.parse().ok().and_then(|at: usize| known.get_mut(at)),
                (known, _) => known.get_mut(name),
            };
            inner.into_iter().for_each(|inner| later.add_to(inner));
        }
    }
}

// `TaskSpec::serialize` and `TaskSpec::deserialize` below are the derived functions.

impl Serialize for TaskSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(later) = &self.later_fields.0 else { return TaskSpec::serialize(self, serializer) };
        let mut all = TaskSpec::serialize(self, value::Serializer).map_err(ser::Error::custom)?;
        later.add_to(&mut all);
        all.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TaskSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<TaskSpec, D::Error> {
        let read = Value::deserialize(deserializer)?;
        let spec = TaskSpec::deserialize(&read).map_err(de::Error::custom)?;
        let known = TaskSpec::serialize(&spec, value::Serializer).map_err(de::Error::custom)?;
        Ok(TaskSpec { later_fields: LaterFields(Later::between(read, &known).map(Box::new)), ..spec })
    }
}
