//! Typed output for handlers that send their documents themselves.

use std::marker::PhantomData;

use api::{Envelope, Response, documents::cell::freeze::Frozen};
use serde::Serialize;

use super::{
    connection::{Answered, Out, Stopped},
    encoded::Encoded,
};

/// Accepts only the documents that a call has declared: the response `R`, or a stream of `Item`s.
pub(crate) struct Sink<'a, R, Item = R> {
    /// For the frames that are not documents: progress reports and logs.
    pub(crate) frames: &'a mut Out,
    frozen: Option<Box<Frozen>>,
    documents: PhantomData<fn(R, Item)>,
}

impl<'a, R: Serialize, Item: Serialize> Sink<'a, R, Item> {
    pub(crate) fn new(frames: &'a mut Out, frozen: Option<Box<Frozen>>) -> Self {
        Sink { frames, frozen, documents: PhantomData }
    }

    /// Sends the response in its envelope.
    pub(crate) async fn respond(&mut self, response: R) -> Answered
    where
        R: Response,
    {
        self.frames.item(Envelope::new(response, self.frozen.clone(), false)).await
    }

    /// Sends one item of a stream.
    pub(crate) async fn item(&mut self, item: Item) -> Answered {
        self.frames.item(item).await
    }

    /// Sends an item that the placer has serialized.
    pub(crate) async fn relay(&mut self, item: Encoded<Item>) -> Answered {
        self.frames.send(&item.into_reply()).await
    }

    /// Sends the response to a call that attaches to a task, and returns the stream for the parts that follow.
    pub(crate) async fn start(&mut self, response: R) -> Result<&mut Out, Stopped> {
        self.frames.item(response).await?;
        Ok(self.frames)
    }
}
