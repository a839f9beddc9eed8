//! The router, and the steps that all routes share: authentication, the body, the response.

use std::{collections::BTreeMap, sync::Arc};

use api::parsed_bytes;
use axum::{
    Router,
    body::{Body, HttpBody, to_bytes},
    extract::{Request, State},
    http::{HeaderMap, Method, Uri, request::Parts},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
    routing::{MethodFilter, get, on},
};
use futures_util::future::BoxFuture;
use ledger::ROOT;
use model::{
    error::{ErrorCode, Refusal},
    ids::{Principal, RequestId},
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpListener,
    sync::OwnedSemaphorePermit,
    time::timeout,
};

use crate::{
    admission::{Holder, Seat},
    answer,
    backend::{Account, BROWSER_KEY_PREFIX, Backend, Client},
    connection::{self, READ_TIMEOUT, Tls},
    download,
    error::{Error, invalid, misuse},
    guard::{self, Place, bearer, header},
    input::Input,
    keys::{Caller, Key, Keys, hash, unauthenticated},
    metrics, openapi, page,
    route::{Format, Route},
    routes::ROUTES,
    stream,
    task::TaskClient,
    terminal,
};

/// The size limit for the body of a request that has no key.
const MAX_CODE_BYTES: usize = 1024;
/// With this many accounts, the idle ones are deleted. Each sign-in adds an account.
const MAX_IDLE_ACCOUNTS: usize = 4096;

/// Serves the API and the page.
pub struct Server(Router);

struct Shared {
    place: Place,
    backend: Arc<dyn Backend>,
    keys: Arc<Keys>,
    /// One account for each login that has used a key.
    accounts: Mutex<BTreeMap<Caller, Arc<Account>>>,
}

impl Server {
    /// A server for [`Server::serve_root`].
    pub fn for_socket(backend: Arc<dyn Backend>) -> Server {
        Server(router(Place::Socket, backend, Arc::default()))
    }

    /// Serves one connection without requiring a key. The caller must have checked that the peer is root.
    pub fn serve_root(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> BoxFuture<'static, ()> {
        let stream = connection::with_write_timeout(Box::new(stream));
        Box::pin(connection::serve(stream, self.0.clone(), Seat::default()))
    }

    /// A server for [`Server::serve_task`].
    pub fn for_tasks(backend: Arc<dyn Backend>) -> Server {
        Server(router(Place::Task, backend, Arc::default()))
    }

    /// Serves one connection to the socket of a task.
    pub fn serve_task(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        task: TaskClient,
    ) -> BoxFuture<'static, ()> {
        let stream = connection::with_write_timeout(Box::new(stream));
        Box::pin(connection::serve(stream, self.0.clone(), task))
    }

    /// Serves requests that are authenticated by a key. Never returns. Without `tls`, the listener must be
    /// bound to loopback.
    pub fn listen(
        listener: TcpListener,
        tls: Option<Tls>,
        backend: Arc<dyn Backend>,
        keys: Arc<Keys>,
    ) -> BoxFuture<'static, ()> {
        let place = tls.clone().map_or(Place::Loopback, Place::Network);
        Box::pin(connection::accept(listener, tls, router(place, backend, keys)))
    }
}

pub(crate) fn router(place: Place, backend: Arc<dyn Backend>, keys: Arc<Keys>) -> Router {
    let shared = Arc::new(Shared { place, backend, keys, accounts: Mutex::default() });
    let mut router = Router::new()
        .route("/", get(page::index))
        .route("/static/{build}/{*name}", get(page::file))
        .route("/v1/openapi.json", get(async || (JSON, openapi::TEXT.as_str())));
    for route in ROUTES.iter() {
        let (Ok(method), shared) = (MethodFilter::try_from(route.method.clone()), shared.clone()) else {
            continue;
        };
        router = router.route(route.path, on(method, move |request| handle(shared, route, request)));
    }
    let no_route = |code| {
        move |method: Method, uri: Uri| async move {
            Error::from(misuse(code, format_args!("there is no route {method} {}", uri.path())))
        }
    };
    let router = router
        .fallback(no_route(ErrorCode::NotFound))
        .method_not_allowed_fallback(no_route(ErrorCode::WrongMethod));
    let backend = shared.backend.clone();
    let is_root = matches!(shared.place, Place::Socket);
    let is_public = matches!(shared.place, Place::Proxy(_));
    let router = router.layer(from_fn_with_state(shared, guarded));
    if is_public { router } else { metrics::add_routes(router, &backend, is_root) }
}

const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

async fn guarded(State(shared): State<Arc<Shared>>, request: Request, next: Next) -> Response {
    let mut response = match guard::check(&shared.place, request.uri().path(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(error) => Error { error }.into_response(),
    };
    guard::protect(response.headers_mut());
    response
}

async fn handle(shared: Arc<Shared>, route: &'static Route, request: Request) -> Result<Response, Error> {
    let (mut head, body) = request.into_parts();
    if route.format == Format::Terminal {
        terminal::adopt_key(&mut head.headers);
    }
    let (client, body, _memory) = if route.takes_code {
        let body = Input::from_body(&read(&head.headers, body, MAX_CODE_BYTES).await?)?;
        let code: String = body.get("code", None)?;
        (shared.client_of_code(route, &code).await?, body, None)
    } else {
        let client = shared.authenticate(&head).await?;
        if let Some(seat) = head.extensions.get::<Seat>() {
            seat.confirm(Holder::User(client.account.caller.user.owner().to_owned()));
        }
        let (body, memory) = read_counted(&client.account, &head.headers, body).await?;
        (client, body, Some(memory))
    };
    let target = head.uri.path_and_query().map_or("", |all| all.as_str());
    let id = header(&head.headers, "idempotency-key").map(|key| request_id(key, &head.method, target, &body));
    let mut context = route.context(client, target, body)?;
    context.client.has_confirmed = header(&head.headers, "covey-confirm") == Some("yes");
    context.id = id.transpose()?.filter(|_| !route.makes_secrets);
    match route.format {
        Format::Terminal => return Ok(terminal::respond(context, head).await?),
        Format::File => return Ok(download::respond(context).await?),
        Format::Json => {}
    }
    if context.follow {
        context.after = header(&head.headers, "last-event-id").map(String::from).or(context.after);
        return Ok(stream::respond(context).await?);
    }
    let document = answer::document(&context).await?;
    Ok((JSON, context.client.account.buffer(format!("{document}\n"))?).into_response())
}

/// Derives a request id from the idempotency key and the request itself. The ledger replays its response to a
/// known id without looking at the request, so a different change with the same key needs a different id.
fn request_id(key: &str, method: &Method, target: &str, body: &Input) -> Result<String, Refusal> {
    let most = RequestId::MAX_BYTES;
    if !(1..=most).contains(&key.len()) {
        return Err(invalid(format_args!("the header Idempotency-Key needs 1 to {most} ASCII characters")));
    }
    Ok(hash(&json!([key, method.as_str(), target, body]).to_string()))
}

async fn read_counted(
    account: &Account,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Input, OwnedSemaphorePermit), Refusal> {
    let _text = account
        .reserve(body.size_hint().upper().unwrap_or(u64::MAX).min(api::MAX_JSON_BYTES as u64) as usize)?;
    let text = read(headers, body, api::MAX_JSON_BYTES).await?;
    let bytes = parsed_bytes(&text);
    if bytes > api::MAX_PARSED_BYTES {
        let message = "the body has too many values";
        return Err(Refusal::new(ErrorCode::TooLarge, message, Some("send less at a time")));
    }
    let memory = account.reserve(bytes)?;
    Ok((Input::from_body(&text)?, memory))
}

async fn read(headers: &HeaderMap, body: Body, most: usize) -> Result<axum::body::Bytes, Refusal> {
    let text = timeout(READ_TIMEOUT, to_bytes(body, most)).await;
    let text = text.map_err(|_| invalid(format_args!("the body did not arrive within {READ_TIMEOUT:?}")))?;
    let too_large = |_| {
        let message = format!("the body is incomplete, or is larger than {most} bytes");
        Refusal::new(ErrorCode::TooLarge, message, None)
    };
    let text = text.map_err(too_large)?;
    let kind = header(headers, "content-type").and_then(|kind| kind.split(';').next()).unwrap_or_default();
    if !text.is_empty() && !kind.trim().eq_ignore_ascii_case("application/json") {
        let message = "a body needs the header `Content-Type: application/json`";
        return Err(Refusal::new(ErrorCode::Invalid, message, Some("with curl, use --json in place of -d")));
    }
    Ok(text)
}

impl Shared {
    async fn authenticate(&self, Parts { headers, extensions, .. }: &Parts) -> Result<Client, Refusal> {
        if let Some(task) = extensions.get::<TaskClient>() {
            let account = task.authenticate(headers)?;
            return Ok(Client {
                account,
                keys: self.keys.clone(),
                key: None,
                browser: None,
                has_read_only_token: false,
                is_remote: false,
                has_confirmed: false,
            });
        }
        if matches!(self.place, Place::Socket) {
            return Ok(self.client(None));
        }
        let missing = || unauthenticated("the request has no header `Authorization: Bearer KEY`");
        let secret = bearer(headers).ok_or_else(missing)?;
        if let Some(token) = self.backend.api_token(secret) {
            return Ok(Client {
                has_read_only_token: token.is_read_only,
                ..self.client_for(token.caller, None)
            });
        }
        if secret.starts_with(BROWSER_KEY_PREFIX) {
            let browser = self.backend.browser(secret).await?;
            let client = self.client_for(browser.caller.clone(), None);
            return Ok(Client { browser: Some((secret.into(), browser)), ..client });
        }
        Ok(self.client(Some((secret.into(), self.keys.find(secret)?))))
    }

    /// A code of `covey ui` is exchanged at once, whereas a sign-in link is only checked.
    async fn client_of_code(&self, route: &Route, code: &str) -> Result<Client, Refusal> {
        if !route.takes_link {
            return Ok(self.client(Some(self.keys.exchange(code)?)));
        }
        let user = self.backend.user_of_link(code).await?;
        Ok(self.client_for(Caller { user, login: None }, None))
    }

    fn client(&self, key: Option<(String, Key)>) -> Client {
        let root = || Caller { user: Principal(ROOT.into()), login: None };
        let caller = key.as_ref().map_or_else(root, |(_, key)| key.caller.clone());
        self.client_for(caller, key)
    }

    fn client_for(&self, caller: Caller, key: Option<(String, Key)>) -> Client {
        let new = |caller: &Caller| Arc::new(Account::new(caller.clone(), self.backend.clone()));
        let mut accounts = self.accounts.lock();
        if accounts.len() >= MAX_IDLE_ACCOUNTS {
            accounts.retain(|_, account| Arc::strong_count(account) > 1);
        }
        let account = accounts.entry(caller).or_insert_with_key(new).clone();
        let is_remote = matches!(self.place, Place::Network(_) | Place::Proxy(_));
        Client {
            account,
            keys: self.keys.clone(),
            key,
            browser: None,
            has_read_only_token: false,
            is_remote,
            has_confirmed: false,
        }
    }
}
