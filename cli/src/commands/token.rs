//! `covey token`. The secret is generated here, and only its hash is sent.

use std::io::{IsTerminal, stderr};

use gossip::token::Token;
use placement::{
    ids::CellId,
    ledger::{Refusal, Role},
};
use serde_json::{Value, json};
use wire::{Call, ChangeCall, documents};

use crate::{
    args::cell,
    document,
    failure::Failure,
    output::{Output, printable},
    session::{self, Session},
};

pub(super) async fn token(args: cell::Token, session: &Session, out: &mut Output) -> Result<(), Failure> {
    if let (Role::Node, Some(name)) = (args.role, &args.name) {
        let hint = format!("for a user: covey token --role user --name {name}; a node brings its own name");
        return Err(Refusal::new("invalid", "a token for nodes has no name", Some(&hint)).into());
    }
    let secret = session::random_bits()?;
    // The hash does not depend on the cell's id, which is only known from the answer.
    let hash = Token::hash(Token::new(CellId(String::new()), secret).secret());
    let (role, uses, ttl_ms) = (args.role, args.uses(), args.ttl.millis());
    let made =
        session.ask(Call::Change(ChangeCall::Token { hash, role, name: args.name, uses, ttl_ms })).await?;
    let made: documents::cell::Token = document::read(&made)?;
    let cell = made.cell.clone().unwrap_or_else(|| CellId(String::new()));
    let token = Token::new(cell, secret).to_string();
    if !out.is_json() && stderr().is_terminal() {
        say!("{}", how(role, &made, &token));
    }
    if let Some(name) = made.name.as_deref().filter(|_| made.is_team).map(printable) {
        say!("covey: warning: `{name}` is a team: who logs in with this token owns its jobs and volumes");
        say!("  hint: if you did not mean that, end the token: `covey token ls`, `covey token rm ID`");
    }
    out.print(&json!(documents::cell::NewToken::new(token.clone(), made)), |_: &Value| token.clone())
}

/// The command that uses the token.
fn how(role: Role, made: &documents::cell::Token, token: &str) -> String {
    let (uses, expires) = (made.uses, printable(&made.expires));
    let whom = match (role, uses) {
        (Role::Node, 1) => "one node can join".to_owned(),
        (Role::Node, _) => format!("up to {uses} nodes can join"),
        (_, _) => format!("{} can log in as {role}", printable(made.name.as_deref().unwrap_or("?"))),
    };
    let command = match role {
        Role::Node => format!("covey agent --data /var/lib/covey --join HOST:7411 --token {token}"),
        Role::User | Role::Admin => format!("covey login --node HOST:7411 --token {token}"),
    };
    format!("covey: until {expires} {whom} with this command (HOST is any node of the cell)\n  {command}")
}
