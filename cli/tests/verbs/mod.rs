//! Tests of the built command with a scripted agent.

mod advise;
mod cell;
mod changes;
mod compose;
mod context;
mod fake_agent;
mod follow;
mod nouns;
mod render;
mod run;
mod secret_prompt;
mod show;
mod wait;
