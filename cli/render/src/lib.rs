//! Configurations in Starlark: evaluates `.star` files to job documents (`covey render`).
//!
//! A process without rights evaluates them ([`child`]). It asks its parent ([`render`]) for files, facts of the cell, and output,
//! one JSON document a line (`message`). Whatever a file does, the parent ends the process after some seconds and says where
//! it was.
//!
//! `evaluate` is the language: the built-in functions are in `evaluate::builtins`.

// In the code that the macros of `starlark` make.
#![allow(unexpected_cfgs, unused_qualifications)]

mod arguments;
pub mod child;
mod evaluate;
mod locate;
mod message;
mod parent;
mod position;
mod sources;
#[cfg(test)]
mod tests;

pub use self::{
    message::{CellFacts, Place, Problem, Rendered, Source, TestResult},
    parent::{Failed, Found, render},
};
