//! Defines a route as a description plus a handler. Both the router and the OpenAPI file are generated from
//! routes.
//!
//! If a request has exactly the fields of a call, `Route::get`, `Route::post` or `Route::delete` derives the route from the
//! call's declaration. Other routes use `route!`.

use std::any::TypeId;

use api::{
    Call, JobName, Reply,
    calls::{self, Declaration, FieldSource, FieldVisitor, route::Kind},
    documents::change::{Changed, Submitted, SubmittedAll},
    documents::{Single, whatif::WhatIf},
};
use axum::http::Method;
use futures_util::future::BoxFuture;
use model::error::Refusal;
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::{
    backend::Client,
    error::{internal, invalid},
    input::Input,
};

pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;
type Handler = for<'a> fn(&'a Context) -> BoxFuture<'a, Result<Plan, Refusal>>;

/// `route!(METHOD "path", "summary", (parameter: Type = default, …) -> Answer, |context| plan)`. The parameters are the fields of
/// the body of a POST, and otherwise the query; their doc comments describe them. `plan` may use `?` and `await`. It is usually
/// a call, and the compiler checks that `Answer` is the response that the call declares.
macro_rules! route {
    ($method:ident $path:literal, $summary:literal,
     ($($(#[doc = $about:literal])* $name:ident: $type:ty $(= $default:expr)?),* $(,)?) -> $answer:ty,
     |$context:pat_param| $plan:expr) => {
        $crate::route::Route::new(
            axum::http::Method::$method,
            $path,
            $summary,
            vec![$($crate::route::Parameter::new::<$type>(
                stringify!($name),
                concat!($($about),*),
                None$(.or(Some(serde_json::json!($default))))?,
            )),*],
            schemars::SchemaGenerator::subschema_for::<$answer>,
            |context| Box::pin(async move {
                $(let $name: $type = context.input.get(stringify!($name), None$(.or(Some($default)))?)?;)*
                let $context = context;
                Ok($crate::route::IntoPlan::<$answer>::into_plan($plan))
            }),
        )
    };
}
pub(crate) use route;

pub(crate) struct Parameter {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) schema: SchemaOf,
    pub(crate) default: Option<Value>,
    pub(crate) is_required: bool,
}

impl Parameter {
    pub(crate) fn new<T: JsonSchema + DeserializeOwned>(
        name: &'static str,
        about: &'static str,
        default: Option<Value>,
    ) -> Parameter {
        let is_required = default.is_none() && crate::input::absent::<T>().is_none();
        Parameter { name, about: about.trim(), schema: T::json_schema, default, is_required }
    }
}

/// What a route responds with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// A document, or events.
    Json,
    /// The bytes of a `Plan::Download`.
    File,
    /// A WebSocket for a `Plan::Terminal`.
    Terminal,
}

pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) query: Vec<Parameter>,
    pub(crate) body: Vec<Parameter>,
    /// The schemas of the possible response documents. Empty if the route always responds with events.
    pub(crate) answers: Vec<SchemaOf>,
    /// The schema of the data in the route's events.
    pub(crate) events: Option<SchemaOf>,
    pub(crate) format: Format,
    pub(crate) is_for_page: bool,
    /// Whether the page's keys may use `show_env`.
    shows_env_to_page: bool,
    /// Whether the request carries a one-time code instead of a key.
    pub(crate) takes_code: bool,
    /// Whether that code belongs to a sign-in link, and not to `covey ui`.
    pub(crate) takes_link: bool,
    /// Whether each request generates new secrets. It is then never a repetition, whatever its `Idempotency-Key` is.
    pub(crate) makes_secrets: bool,
    handler: Handler,
}

impl Route {
    pub(crate) fn new(
        method: Method,
        path: &'static str,
        summary: &'static str,
        parameters: Vec<Parameter>,
        answer: SchemaOf,
        handler: Handler,
    ) -> Route {
        let (query, body) = if method == Method::POST { (vec![], parameters) } else { (parameters, vec![]) };
        let answers = vec![answer];
        let is_for_page = method == Method::GET;
        Route {
            method,
            path,
            summary,
            query,
            body,
            answers,
            events: None,
            format: Format::Json,
            is_for_page,
            shows_env_to_page: false,
            takes_code: false,
            takes_link: false,
            makes_secrets: false,
            handler,
        }
    }

    /// A GET of the call `C`.
    pub(crate) fn get<C: Declaration<Response: JsonSchema>>(path: &'static str) -> Route {
        Route::of_call::<C>(Method::GET, path)
    }

    /// A POST of the call `C`.
    pub(crate) fn post<C: Declaration<Response: JsonSchema>>(path: &'static str) -> Route {
        Route::of_call::<C>(Method::POST, path)
    }

    /// A DELETE of the call `C`.
    pub(crate) fn delete<C: Declaration<Response: JsonSchema>>(path: &'static str) -> Route {
        Route::of_call::<C>(Method::DELETE, path)
    }

    /// Derives a route from a call's declaration. A `JobName` comes from `{owner}/{name}` in the path, and any other field from
    /// the placeholder with its name. The remaining fields become parameters.
    fn of_call<C: Declaration<Response: JsonSchema>>(method: Method, path: &'static str) -> Route {
        let first_sentence = C::ABOUT.split_once(". ").map_or(C::ABOUT, |(first, _)| first);
        let summary = first_sentence.trim().trim_end_matches('.');
        let answer = SchemaGenerator::subschema_for::<C::Response>;
        let mut route = Route::new(method, path, summary, Vec::new(), answer, |context| {
            Box::pin(async move { C::from_fields(context).map(Plan::call) })
        });
        C::visit_fields(&mut route);
        route
    }

    /// Allows the page's keys to use this route. This is the default for a GET.
    pub(crate) fn for_page(self) -> Route {
        Route { is_for_page: true, ..self }
    }

    /// Allows the page's keys to use `show_env` on this route, unless they are read-only.
    pub(crate) fn shows_env_to_page(self) -> Route {
        Route { shows_env_to_page: true, ..self }
    }

    /// Denies this route to the page's keys, because its response contains the values of environment
    /// variables.
    pub(crate) fn not_for_page(self) -> Route {
        Route { is_for_page: false, ..self }
    }

    pub(crate) fn with_code(mut self) -> Route {
        self.body.push(Parameter::new::<String>(
            "code",
            "The one-time code from the link's URL fragment.",
            None,
        ));
        Route { takes_code: true, ..self.for_page() }
    }

    pub(crate) fn with_link(self) -> Route {
        Route { takes_link: true, ..self.with_code() }
    }

    pub(crate) fn makes_secrets(self) -> Route {
        Route { makes_secrets: true, ..self }
    }

    /// Adds the `dry_run` flag. The handler must check `Context::dry_run` and respond with a `T` if it is
    /// set.
    pub(crate) fn dry_run<T: JsonSchema>(mut self) -> Route {
        self.answers.push(SchemaGenerator::subschema_for::<T>);
        self.flag("dry_run", "Reports what would happen without changing anything.")
    }

    /// Marks a change that the page may make. With `dry_run`, the call is replaced by its `covey report whatif`
    /// equivalent.
    pub(crate) fn with_whatif(self) -> Route {
        self.dry_run::<Single<WhatIf>>().for_page()
    }

    /// Adds the `follow` flag. The handler must check `Context::follow`, and the call then streams items of
    /// type `T`.
    pub(crate) fn follows<T: JsonSchema>(mut self) -> Route {
        self.events = Some(SchemaGenerator::subschema_for::<T>);
        let about =
            "With `follow`: continues after the event with this id, as the header Last-Event-ID does.";
        self.query.push(Parameter::new::<Option<String>>("after", about, None));
        self.flag("follow", "Responds with server-sent events.")
    }

    /// Makes the route respond with something other than JSON.
    pub(crate) fn with_format(self, format: Format) -> Route {
        Route { format, ..self }
    }

    /// Makes the route always respond with events.
    pub(crate) fn streams(mut self) -> Route {
        self.events = self.answers.pop();
        self
    }

    /// Marks a route that returns job documents. Their environment values are hidden unless `show_env` is
    /// set.
    pub(crate) fn hides_env(self) -> Route {
        self.flag("show_env", "Includes the values of environment variables.")
    }

    fn flag(mut self, name: &'static str, about: &'static str) -> Route {
        self.query.push(Parameter::new::<bool>(name, about, Some(false.into())));
        self
    }

    /// Returns the parameters in `path` if it matches this route.
    pub(crate) fn matches(&self, path: &str) -> Option<Input> {
        let mut given = path.split('/');
        let mut found = Vec::new();
        for segment in self.path.split('/') {
            match (placeholder(segment), given.next()?) {
                (Some(name), text) => found.push((name.into(), percent_decode_str(text).decode_utf8_lossy())),
                (None, text) if text == segment => {}
                (None, _) => return None,
            }
        }
        given.next().is_none().then(|| Input::from_texts(found.into_iter()))
    }

    /// Validates a request for this route. `target` is the request's path and query string.
    pub(crate) fn context(&self, client: Client, target: &str, body: Input) -> Result<Context, Refusal> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query = Input::from_texts(form_urlencoded::parse(query.as_bytes()));
        let names = |parameters: &[Parameter]| parameters.iter().map(|known| known.name).collect::<Vec<_>>();
        query.only(&names(&self.query), "parameter")?;
        body.only(&names(&self.body), "field")?;
        let show_env = query.get("show_env", Some(false))?;
        if client.is_page() && ((show_env && !self.shows_env_to_page) || !self.is_for_page) {
            let what = if show_env { "show_env".into() } else { format!("{} {}", self.method, self.path) };
            let hint = "use the command line, or a key from `covey ui --key`";
            return Err(Refusal::denied(format!("a web UI key may not use {what}"), hint));
        }
        if show_env && client.is_read_only() {
            let hint = "use the command line, or a key that is not read-only";
            return Err(Refusal::denied("a read-only key may not use show_env", hint));
        }
        // Even a dry run would tell whether the job file has guessed a hidden value.
        if client.is_read_only() && ["document", "documents", "patch"].into_iter().any(|name| body.has(name))
        {
            let hint = "use the command line, or a key that is not read-only";
            return Err(Refusal::denied("a read-only key may not send a job file or a patch", hint));
        }
        Ok(Context {
            client,
            id: None,
            path: self.matches(path).unwrap_or_default(),
            dry_run: query.get("dry_run", Some(false))?,
            follow: query.get("follow", Some(self.answers.is_empty()))?,
            after: query.get("after", None)?,
            hide_env: !show_env && names(&self.query).contains(&"show_env"),
            input: if self.method == Method::POST { body } else { query },
            handler: self.handler,
        })
    }
}

impl FieldVisitor for Route {
    fn visit_field<T: DeserializeOwned + JsonSchema + 'static>(
        &mut self,
        name: &'static str,
        about: &'static str,
    ) {
        let is_in_path = self.path.split('/').any(|segment| placeholder(segment) == Some(name));
        if is_in_path || TypeId::of::<T>() == TypeId::of::<JobName>() {
            return;
        }
        let parameters = if self.method == Method::POST { &mut self.body } else { &mut self.query };
        parameters.push(Parameter::new::<T>(name, about, default_of::<T>()));
    }
}

/// The default of a parameter that is derived from a field. Only flags have one.
fn default_of<T: 'static>() -> Option<Value> {
    (TypeId::of::<T>() == TypeId::of::<bool>()).then_some(Value::Bool(false))
}

/// The name in a segment `{name}` of a route's path.
pub(crate) fn placeholder(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

/// The state of one request, as passed to its handler.
pub(crate) struct Context {
    pub(crate) client: Client,
    /// The request id derived from the `Idempotency-Key` header.
    pub(crate) id: Option<String>,
    pub(crate) input: Input,
    pub(crate) dry_run: bool,
    pub(crate) follow: bool,
    pub(crate) after: Option<String>,
    pub(crate) hide_env: bool,
    path: Input,
    handler: Handler,
}

impl Context {
    pub(crate) async fn plan(&self) -> Result<Plan, Refusal> {
        let plan = (self.handler)(self).await?;
        if let (true, Plan::Call(call)) = (self.dry_run, &plan)
            && call.metadata().route == Kind::Change
        {
            let missing = || internal("this change has no dry run");
            return Ok(Plan::call(calls::Predict { change: call.rules().dry_run().ok_or_else(missing)? }));
        }
        Ok(plan)
    }

    /// A parameter in the path.
    pub(crate) fn path<T: DeserializeOwned>(&self, name: &str) -> Result<T, Refusal> {
        self.path.get(name, None)
    }

    /// The job in the path.
    pub(crate) fn job(&self) -> Result<JobName, Refusal> {
        let owner: String = self.path("owner")?;
        Ok(JobName { owner: (owner != "-").then_some(owner), name: self.path("name")? })
    }

    /// Makes a call whose response consists of a single document.
    pub(crate) async fn document(&self, call: Call) -> Result<Value, Refusal> {
        let mut replies = self.client.send(call, self.id.clone(), false).await?;
        let mut document = Value::Null;
        while let Some(reply) = replies.next().await? {
            if let Reply::Item(item) = reply {
                document = item;
            }
        }
        Ok(document)
    }

    /// Makes a call, and decodes its response.
    pub(crate) async fn ask<C: Declaration<Response: DeserializeOwned>>(
        &self,
        call: C,
    ) -> Result<C::Response, Refusal> {
        let document = self.document(call.into()).await?;
        serde_json::from_value(document)
            .map_err(|why| internal(format!("cannot parse the agent's response: {why}")))
    }
}

impl FieldSource for Context {
    fn field<T: DeserializeOwned + 'static>(&self, name: &str) -> Result<T, Refusal> {
        if TypeId::of::<T>() == TypeId::of::<JobName>() {
            let job = self.job()?;
            return serde_json::from_value(json!(job)).map_err(invalid);
        }
        if self.path.has(name) {
            return self.path(name);
        }
        let default = default_of::<T>().and_then(|value| serde_json::from_value(value).ok());
        self.input.get(name, default)
    }
}

/// How to produce the response to a request.
pub(crate) enum Plan {
    Call(Box<Call>),
    /// Makes a change that takes a list of jobs for a single job. The function returns that job's part of the response.
    OneJob(Box<Call>, fn(Value) -> serde_json::Result<Value>),
    Document(Value),
    /// Multiplexes the given GET paths onto one stream.
    Multiplex(Vec<String>),
    Download(Box<calls::FetchBackup>),
    Terminal(Box<calls::Exec>),
}

impl Plan {
    /// Relays the response to any call. A route returns this early for a dry run, whose response has another type.
    pub(crate) fn call(call: impl Into<Call>) -> Plan {
        Plan::Call(Box::new(call.into()))
    }
}

/// What the handler of a route with the response `T` can return.
pub(crate) trait IntoPlan<T> {
    fn into_plan(self) -> Plan;
}

impl<C: Declaration> IntoPlan<C::Response> for C {
    fn into_plan(self) -> Plan {
        Plan::call(self)
    }
}

/// A change of a list of jobs that names only one job.
pub(crate) struct OneJob<C>(pub(crate) C);

impl IntoPlan<Submitted> for OneJob<calls::RunAll> {
    fn into_plan(self) -> Plan {
        let only = |all| Ok(json!(serde_json::from_value::<SubmittedAll>(all)?.into_only_job()));
        Plan::OneJob(Box::new(self.0.into()), only)
    }
}

impl IntoPlan<Changed> for OneJob<calls::StartAll> {
    fn into_plan(self) -> Plan {
        Plan::OneJob(Box::new(self.0.into()), |all| Ok(all["items"][0].clone()))
    }
}

/// A response that the handler has built itself.
pub(crate) struct Document<T>(pub(crate) T);

impl<T: Serialize> IntoPlan<T> for Document<T> {
    fn into_plan(self) -> Plan {
        Plan::Document(json!(self.0))
    }
}

/// A plan whose documents this server assembles from the agent's frames, so no call declares their type.
pub(crate) struct Assembled(pub(crate) Plan);

impl<T> IntoPlan<T> for Assembled {
    fn into_plan(self) -> Plan {
        self.0
    }
}
