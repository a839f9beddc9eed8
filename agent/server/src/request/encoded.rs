//! A response that has already been serialized.

use std::marker::PhantomData;

use agent_control::errors::failed;
use api::{Envelope, Reply, documents::change::ReleaseName};
use model::error::Refusal;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// The JSON of an `Envelope<T>`. A node relays the placer's response in this form, which keeps the fields of a newer version and
/// avoids decoding large lists.
///
/// The code that moves responses between nodes uses `Encoded<()>`, so that it is not compiled again for each call.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Encoded<T = ()> {
    json: Value,
    document: PhantomData<fn() -> T>,
}

impl<T> Encoded<T> {
    /// Wraps the response of another node.
    pub(crate) fn received(json: Value) -> Self {
        Encoded { json, document: PhantomData }
    }

    /// Adds or removes the type. The caller must know which call the response belongs to.
    pub(crate) fn cast<U>(self) -> Encoded<U> {
        Encoded::received(self.json)
    }

    pub(crate) fn into_reply(self) -> Reply {
        Reply::Item(self.json)
    }

    /// Returns the release that a change has made, if its response names one.
    pub(crate) fn release(&self) -> Option<ReleaseName> {
        serde_json::from_value(self.json.get("release")?.clone()).ok()
    }

    /// Decodes only the fields that `Part` has.
    pub(crate) fn decode_as<Part: DeserializeOwned>(&self) -> Result<Part, Refusal> {
        Part::deserialize(&self.json)
            .map_err(|why| failed(format_args!("cannot read the placer's response: {why}")))
    }
}

impl<T: Serialize> Encoded<T> {
    pub(crate) fn new(response: Envelope<T>) -> Self {
        Encoded::received(json!(response))
    }
}

impl<T: Serialize + DeserializeOwned> Encoded<T> {
    pub(crate) fn decode(&self) -> Result<T, Refusal> {
        self.decode_as()
    }

    /// Changes the document, and keeps its envelope. Fields that this version does not know are dropped.
    pub(crate) fn map(self, change: impl FnOnce(T) -> T) -> Result<Self, Refusal> {
        let Envelope { document, coverage } = self.decode_as()?;
        Ok(Encoded::new(Envelope { document: change(document), coverage }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use api::documents::{Single, cell::Cell, job::JobDetails};

    use super::*;

    #[test]
    fn changing_a_document_keeps_its_envelope() {
        let response = Encoded::new(Envelope::new(Single::<Cell>::default(), Some(Box::default()), true));
        assert_eq!(response.clone().map(|cell| cell).unwrap(), response);
    }

    #[test]
    fn a_field_of_a_newer_placer_is_relayed_but_is_not_in_the_public_view() {
        let json = json!({"name": "web", "newer": "s3cret"});
        let response = Encoded::<JobDetails>::received(json.clone());
        assert_eq!(response.clone().into_reply(), Reply::Item(json));
        let public = response.map(JobDetails::public_view).unwrap().json;
        assert_eq!(public["name"], "web");
        assert_eq!(public.get("newer"), None);
    }
}
