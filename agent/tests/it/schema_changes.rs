//! Classifies the differences between two JSON schemas that schemars has generated.
//!
//! During an upgrade, old and new nodes read each other's messages. Only two changes are compatible with that: a new optional field, and a
//! new variant, provided that its sender waits for the ledger level or copes with a peer that cannot read it. The names of Rust types,
//! comments and the order of fields are not on the wire, so they do not count as changes.

use std::collections::{BTreeMap, BTreeSet};

use schemars::{JsonSchema, Schema, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::Value;

/// Returns the schema of what a reader of `T` accepts, without the doc comments.
pub(crate) fn schema_of<T: JsonSchema>() -> Value {
    let remove_comments = RecursiveTransform(|schema: &mut Schema| {
        schema.remove("title");
        schema.remove("description");
    });
    let settings = SchemaSettings::draft2020_12().with_transform(remove_comments);
    settings.into_generator().into_root_schema_for::<T>().to_value()
}

/// The differences between two schemas. Each names a path that leads to it.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) compatible: Vec<String>,
    pub(crate) breaking: Vec<String>,
    /// The paths of the compatible changes that add a field.
    pub(crate) new_fields: Vec<String>,
}

impl Changes {
    pub(crate) fn between(old: &Value, new: &Value) -> Changes {
        let mut comparison = Comparison {
            old_root: old,
            new_root: new,
            visited: BTreeSet::new(),
            changes: Changes::default(),
        };
        comparison.compare("", old, new);
        comparison.changes
    }
}

/// One of the forms that a value may take.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    /// A variant of an enum, by its name.
    Variant(String),
    /// A JSON type. An untagged enum can have the same type several times, so these are numbered.
    Type(String, usize),
}

/// Adds the forms that `schema` allows, each with its own schema. `is_variant` says that `schema` is an item of a `oneOf`.
fn collect_forms<'a>(
    root: &'a Value,
    schema: &'a Value,
    is_variant: bool,
    forms: &mut BTreeMap<Form, &'a Value>,
) {
    if let Some(reference) = schema["$ref"].as_str() {
        let target = root.pointer(reference.trim_start_matches('#')).expect(reference);
        collect_forms(root, target, false, forms);
    }
    for keyword in ["oneOf", "anyOf", "allOf"] {
        for item in items(&schema[keyword]) {
            collect_forms(root, item, keyword == "oneOf", forms);
        }
    }
    let names = variant_names(schema, is_variant);
    if !names.is_empty() {
        forms.extend(names.into_iter().map(|name| (Form::Variant(name.into()), schema)));
        return;
    }
    for name in items(&schema["type"]).iter().filter_map(Value::as_str) {
        let number =
            forms.keys().filter(|form| matches!(form, Form::Type(other, _) if other == name)).count();
        // An optional value has a single schema for both of its types.
        forms.insert(Form::Type(name.into(), number), if name == "null" { &Value::Null } else { schema });
    }
}

/// Returns the names of the variants that a schema stands for. Variants without data can share a schema.
fn variant_names(schema: &Value, is_variant: bool) -> Vec<&str> {
    let internal_tag = || schema["properties"].as_object()?.values().find_map(|field| field.get("const"));
    let external_tag = || schema["required"].get(0).filter(|_| is_variant);
    let names = schema.get("enum").or(schema.get("const")).or_else(internal_tag).or_else(external_tag);
    names.into_iter().flat_map(items).filter_map(Value::as_str).collect()
}

/// Reads a keyword that may be missing, a single value or a list.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        single => std::slice::from_ref(single),
    }
}

struct Comparison<'a> {
    old_root: &'a Value,
    new_root: &'a Value,
    /// The pairs of schemas that were compared already. Types can be recursive.
    visited: BTreeSet<[*const Value; 2]>,
    changes: Changes,
}

impl<'a> Comparison<'a> {
    fn compare(&mut self, path: &str, old: &'a Value, new: &'a Value) {
        let mut old_forms = BTreeMap::new();
        let mut new_forms = BTreeMap::new();
        collect_forms(self.old_root, old, false, &mut old_forms);
        collect_forms(self.new_root, new, false, &mut new_forms);
        let was_enum = old_forms.keys().any(|form| matches!(form, Form::Variant(_)));
        for (form, old) in old_forms {
            match new_forms.remove(&form) {
                Some(new) => self.compare_content(path, old, new),
                None => self.changes.breaking.push(format!("{path}: {form:?} was removed")),
            }
        }
        for form in new_forms.into_keys() {
            let change = format!("{path}: {form:?} was added");
            match form {
                Form::Variant(_) if was_enum => self.changes.compatible.push(change),
                _ => self.changes.breaking.push(change),
            }
        }
    }

    fn compare_content(&mut self, path: &str, old: &'a Value, new: &'a Value) {
        if !self.visited.insert([std::ptr::from_ref(old), std::ptr::from_ref(new)]) {
            return;
        }
        for keyword in ["format", "minimum", "maximum", "minItems", "maxItems"] {
            if old[keyword] != new[keyword] {
                self.changes.breaking.push(format!("{path}: its {keyword} has changed"));
            }
        }
        for keyword in ["items", "additionalProperties"] {
            self.compare(&format!("{path}/*"), &old[keyword], &new[keyword]);
        }
        for (position, item) in items(&old["prefixItems"]).iter().enumerate() {
            self.compare(&format!("{path}/{position}"), item, &new["prefixItems"][position]);
        }
        for keyword in ["properties", "patternProperties"] {
            self.compare_fields(path, keyword, old, new);
        }
    }

    fn compare_fields(&mut self, path: &str, keyword: &str, old: &'a Value, new: &'a Value) {
        let tables = [old, new].into_iter().filter_map(|schema| schema[keyword].as_object());
        let names: BTreeSet<&String> = tables.flat_map(|fields| fields.keys()).collect();
        for name in names {
            let path = format!("{path}/{name}");
            let is_required = |schema: &Value| items(&schema["required"]).iter().any(|field| field == name);
            match (old[keyword].get(name), new[keyword].get(name)) {
                (_, None) => self.changes.breaking.push(format!("{path}: the field was removed")),
                _ if is_required(old) != is_required(new) => {
                    self.changes.breaking.push(format!("{path}: only one version requires the field"))
                }
                (None, Some(_)) => {
                    self.changes.compatible.push(format!("{path}: an optional field was added"));
                    self.changes.new_fields.push(path);
                }
                (Some(old), Some(new)) => self.compare(&path, old, new),
            }
        }
    }
}

#[allow(dead_code, reason = "only the schemas of these types are used")]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    enum Verdict {
        Same,
        Compatible,
        Breaking,
    }

    fn verdict<Old: JsonSchema, New: JsonSchema>() -> Verdict {
        let changes = Changes::between(&schema_of::<Old>(), &schema_of::<New>());
        if !changes.breaking.is_empty() {
            Verdict::Breaking
        } else if !changes.compatible.is_empty() {
            Verdict::Compatible
        } else {
            Verdict::Same
        }
    }

    #[derive(JsonSchema)]
    struct Ping {
        id: u32,
    }

    #[derive(JsonSchema)]
    struct Extended<T> {
        id: u32,
        more: T,
    }

    #[derive(JsonSchema)]
    enum Call<T> {
        Stop,
        Wait,
        Ping(T),
        Batch(Vec<Call<T>>),
    }

    #[test]
    fn type_names_comments_and_order_are_no_changes() {
        #[derive(JsonSchema)]
        enum Renamed {
            Batch(Vec<Renamed>),
            Ping {
                id: u32,
            },
            /// A comment gives this variant a schema of its own.
            Wait,
            Stop,
        }
        assert_eq!(verdict::<Call<Ping>, Renamed>(), Verdict::Same);
    }

    #[test]
    fn a_field_may_be_added_only_if_it_is_optional() {
        assert_eq!(verdict::<Call<Ping>, Call<Extended<Option<u32>>>>(), Verdict::Compatible);
        let grown = Changes::between(&schema_of::<Ping>(), &schema_of::<Extended<Option<u32>>>());
        assert_eq!(grown.new_fields, ["/more"]);
        assert_eq!(verdict::<Call<Ping>, Call<Extended<u32>>>(), Verdict::Breaking);
        assert_eq!(verdict::<Extended<Option<u32>>, Ping>(), Verdict::Breaking);
        assert_eq!(verdict::<Extended<Option<u32>>, Extended<u32>>(), Verdict::Breaking);
        assert_eq!(verdict::<Extended<u32>, Extended<Option<u32>>>(), Verdict::Breaking);
    }

    #[test]
    fn a_variant_may_be_added_but_not_removed_or_given_data() {
        #[derive(JsonSchema)]
        enum OnlyStop {
            Stop,
        }
        #[derive(JsonSchema)]
        enum StopWithData {
            Stop(u32),
        }
        assert_eq!(verdict::<OnlyStop, Call<Ping>>(), Verdict::Compatible);
        assert_eq!(verdict::<Call<Ping>, OnlyStop>(), Verdict::Breaking);
        assert_eq!(verdict::<OnlyStop, StopWithData>(), Verdict::Breaking);
    }

    #[test]
    fn another_type_is_breaking_at_any_depth() {
        assert_eq!(verdict::<Call<u32>, Call<u64>>(), Verdict::Breaking);
        assert_eq!(verdict::<Option<Vec<u32>>, Option<Vec<String>>>(), Verdict::Breaking);
        assert_eq!(verdict::<BTreeMap<String, u32>, BTreeMap<String, bool>>(), Verdict::Breaking);
        assert_eq!(verdict::<BTreeMap<u32, u32>, BTreeMap<u32, bool>>(), Verdict::Breaking);
        assert_eq!(verdict::<(u32, u32), (u32, bool)>(), Verdict::Breaking);
        assert_eq!(verdict::<(u32, u32), (u32, u32, u32)>(), Verdict::Breaking);
        assert_eq!(verdict::<Extended<Value>, Extended<Ping>>(), Verdict::Breaking);
    }
}
