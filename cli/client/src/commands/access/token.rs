//! `covey cell token`, `covey user add` and `covey ui --link`. The secret is generated here, and only its hash is sent.

use std::io::{IsTerminal, stderr, stdout};

use api::{
    calls,
    documents::{
        self,
        cell::NewToken,
        sign_in::{NewLink, contact_address},
    },
};
use gossip::token::Token;
use ledger::{LINK_TTL_MS, Role};
use model::error::ErrorCode;
use serde_json::json;

use crate::{
    args::{access::TokenVerb, cell},
    failure::Failure,
    output::{printable, write_now},
    session::{self, Session},
};

/// What to do if the cell knows no address for a sign-in link.
const PAGE_HINT: &str = "an admin can turn it on: covey ui --domain NAME";

pub(crate) async fn token(args: cell::Token, session: &Session) -> Result<(), Failure> {
    let cell::TokenRole::Member(role) = args.role else { return api_token(args, session).await };
    if args.owner.is_some() || args.stack.is_some() || !args.grant.is_empty() {
        return Err(Failure::Arguments("--owner, --stack and --grant need --role api".into()));
    }
    if args.read_only {
        return Err(Failure::Arguments("--read-only needs --role api".into()));
    }
    let uses = args.uses();
    let ttl_ms = args.ttl.millis();
    if args.metrics {
        let (token, made) = create(|hash| calls::CreateMetricsToken { hash, ttl_ms }, session).await?;
        return session.out.print_either(&json!(NewToken::new(token.clone(), made)), &token);
    }
    if let (Role::Node | Role::Worker, Some(name)) = (role, &args.name) {
        let hint = format!("for a user: covey user add {name}; a node sets its own name when it joins");
        return Err(Failure::new(ErrorCode::Invalid, "a token for nodes has no name", Some(&hint)));
    }
    let call = |hash| calls::CreateToken { hash, role, name: args.name, uses, ttl_ms };
    let (token, made) = create(call, session).await?;
    if !session.out.is_json() && stderr().is_terminal() {
        say!("{}", usage_instructions(role, &made, &token));
    }
    warn_of_team(&made);
    session.out.print_either(&json!(NewToken::new(token.clone(), made)), &token)
}

/// `covey user add`.
pub(crate) async fn add_user(
    name: String,
    is_admin: bool,
    read_only: bool,
    session: &Session,
) -> Result<(), Failure> {
    let role = if is_admin { Role::Admin } else { Role::User };
    let node = login_address(session).await?;
    let add = |link_hash| calls::AddUser { name: name.clone(), admin: is_admin, read_only, link_hash };
    let link = create_link(add, session).await?;
    let call = |hash| calls::CreateToken { hash, role, name: Some(name), uses: 1, ttl_ms: LINK_TTL_MS };
    let (token, made) = create(call, session).await?;
    warn_of_team(&made);
    let login = format!("covey login --node {} --token {token}", printable(&node));
    if session.out.is_json() {
        let mut document = json!(NewToken::new(token, made));
        document["login"] = json!(login);
        document["code"] = json!(link.code);
        document["link"] = json!(link.link);
        return session.out.print_json(&document);
    }
    let url = link.link;
    if stderr().is_terminal() {
        if url.is_some() {
            say!(
                "covey: send the command and the link to the user privately; each works once, within 24 hours"
            );
        } else {
            say!("covey: there is no sign-in link, because the web page is off; {PAGE_HINT}");
            say!("covey: send this command to the user privately; it works once, within 24 hours");
        }
    }
    let url_line = url.map(|url| format!("{}\n", printable(&url))).unwrap_or_default();
    // `print_text` would wrap the command on a narrow terminal.
    Ok(write_now(stdout(), format!("{login}\n{url_line}").as_bytes())?)
}

/// `covey ui --link`.
pub(crate) async fn own_link(session: &Session) -> Result<(), Failure> {
    let link = create_link(|link_hash| calls::CreateLink { link_hash }, session).await?;
    if session.out.is_json() {
        return session.out.print_json(&json!(link));
    }
    let Some(url) = &link.link else {
        return Err(Failure::conflict("the web page is off", PAGE_HINT));
    };
    Ok(write_now(stdout(), format!("{}\n", printable(url)).as_bytes())?)
}

/// `call` stores the hash of the new link's code.
async fn create_link<C: calls::Declaration<Response = documents::sign_in::LinkCreated>>(
    call: impl FnOnce(String) -> C,
    session: &Session,
) -> Result<NewLink, Failure> {
    let code = api::hex(&session::random_bits()?);
    let created = session.read(call(Token::hash(&code))).await?;
    Ok(NewLink::new(code, created))
}

/// Prefers the address that this client uses, because the nodes' own addresses may be private.
async fn login_address(session: &Session) -> Result<String, Failure> {
    if let Some(node) = session.endpoint.nodes().into_iter().next() {
        return Ok(node);
    }
    Ok(contact_address(session.read(calls::ListNodes {}).await?.items))
}

fn warn_of_team(made: &documents::cell::Token) {
    if let Some(name) = made.name.as_deref().filter(|_| made.is_team).map(printable) {
        say!("covey: warning: `{name}` is a team: whoever logs in with this token owns its jobs and volumes");
        say!(
            "  hint: if you did not mean that, revoke the token: `covey cell token ls`, `covey cell token rm ID`"
        );
    }
}

async fn api_token(args: cell::Token, session: &Session) -> Result<(), Failure> {
    if args.uses.is_some() {
        return Err(Failure::Arguments("an API token works any number of times: leave out --uses".into()));
    }
    let call = |hash| calls::CreateApiToken {
        hash,
        name: args.name.unwrap_or_default(),
        owner: args.owner,
        stack: args.stack,
        read_only: args.read_only,
        rights: args.grant.into_iter().collect(),
        ttl_ms: args.ttl.millis(),
    };
    let (token, made) = create(call, session).await?;
    if !session.out.is_json() && stderr().is_terminal() {
        say!("covey: set COVEY_TOKEN to this token, and COVEY_SERVER to the address of a node");
    }
    session.out.print_either(&json!(NewToken::new(token.clone(), made)), &token)
}

/// Returns the text of a new token, and what the cell has stored about it. `call` stores the hash of the new secret.
pub async fn create<C: calls::Declaration<Response = documents::cell::Token>>(
    call: impl FnOnce(String) -> C,
    session: &Session,
) -> Result<(String, documents::cell::Token), Failure> {
    let secret = api::hex(&session::random_bits()?);
    let made: documents::cell::Token = session.read(call(Token::hash(&secret))).await?;
    Ok((wire::join::token_text(made.cell.as_ref().map_or("", |cell| &cell.0), &secret), made))
}

/// Returns instructions for using the token.
fn usage_instructions(role: Role, made: &documents::cell::Token, token: &str) -> String {
    let uses = made.uses;
    let expires = printable(&made.expires);
    let whom = match (role, uses) {
        (Role::Node, 1) => "one node can join".to_owned(),
        (Role::Node, _) => format!("up to {uses} nodes can join"),
        (Role::Worker, 1) => "one worker can join".to_owned(),
        (Role::Worker, _) => format!("up to {uses} workers can join"),
        (_, _) => format!("{} can log in as {role}", printable(made.name.as_deref().unwrap_or("?"))),
    };
    let command = match role {
        Role::Node | Role::Worker => format!("covey join HOST --token {token}"),
        Role::User | Role::Admin => format!("covey login --node HOST:7411 --token {token}"),
    };
    let period = crate::prose::relative_times(&format!("until {expires}"));
    format!("covey: {period}, {whom} with this command (HOST is any node of the cell)\n  {command}")
}

/// Describes the verb's action for error messages.
pub(crate) fn describe(args: &cell::Token) -> &'static str {
    match args.verb {
        None => "create a token",
        Some(TokenVerb::Ls) => "list tokens",
        Some(TokenVerb::Rm { .. }) => "revoke a token",
    }
}
