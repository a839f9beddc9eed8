//! The files of the built page, or a placeholder if Node.js was missing. Each file is compressed once, when
//! it is first requested.

use std::{env, fs, io::Write, sync::OnceLock};

use axum::{
    extract::Path,
    http::HeaderMap,
    response::{IntoResponse, Response},
};
use flate2::{Compression, write::GzEncoder};
use model::error::Refusal;

use crate::{
    error::Error,
    guard::{BUILD, header},
};

/// The name and contents of each file.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
static COMPRESSED: [OnceLock<Option<Vec<u8>>>; FILES.len()] = [const { OnceLock::new() }; FILES.len()];

pub(crate) async fn index(headers: HeaderMap) -> Result<Response, Error> {
    respond("index.html", "no-cache", &headers).ok_or_else(not_found)
}

/// Serves a static file. The path includes the build id, so browsers can cache files forever and never mix
/// two versions.
pub(crate) async fn file(
    Path((build, name)): Path<(String, String)>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    respond(&name, "max-age=31536000, immutable", &headers).filter(|_| build == BUILD).ok_or_else(not_found)
}

fn not_found() -> Error {
    Refusal::not_found("this version of the page has no such file", "load the page again").into()
}

fn respond(name: &str, caching: &'static str, request: &HeaderMap) -> Option<Response> {
    let kind = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        _ => return None,
    };
    let linked = |text: &str| match name {
        "index.html" => text.replace("\"./", &format!("\"/static/{BUILD}/")),
        _ => text.to_owned(),
    };
    // This lets the browser tests try a new `page/dist` without compiling the binary again.
    if cfg!(debug_assertions)
        && !name.contains("..")
        && let Ok(dir) = env::var("COVEY_PAGE_DIR")
    {
        let text = fs::read_to_string(format!("{dir}/{name}")).ok()?;
        return Some(([("content-type", kind)], linked(&text)).into_response());
    }
    let ((_, text), compressed) = FILES.iter().zip(&COMPRESSED).find(|(file, _)| file.0 == name)?;
    let headers = [("content-type", kind), ("cache-control", caching), ("vary", "accept-encoding")];
    let encodings = header(request, "accept-encoding").unwrap_or_default();
    if encodings.split(',').any(|encoding| encoding.trim() == "gzip")
        && let Some(bytes) = compressed.get_or_init(|| gzip(&linked(text)))
    {
        return Some((headers, [("content-encoding", "gzip")], bytes.as_slice()).into_response());
    }
    Some((headers, linked(text)).into_response())
}

fn gzip(text: &str) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).ok()
}
