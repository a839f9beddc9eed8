//! Many readers, and readers who do not read.

use crate::support::{FULL, Site, ann};

const LOG: &str = "/v1/jobs/-/a/tasks/0/logs?follow";

#[tokio::test]
async fn two_hundred_pages_share_one_read_and_leave_room_for_requests() {
    let site = Site::start(FULL).await;
    let mut pages = Vec::new();
    for number in 0..200 {
        let mut page = site.send("GET /v1/stream?of=/v1/events?follow&of=/v1/jobs", "").await;
        if number >= 40 {
            assert_eq!(page.event().await["error"]["code"], "busy");
        }
        assert_eq!(page.event().await["data"]["document"]["name"], "a");
        pages.push(page);
    }
    assert_eq!(site.calls().iter().filter(|call| call["jobs"]["list_jobs"].is_object()).count(), 1);
    assert_eq!(site.status("POST /v1/jobs/-/a/stop").await, 200);
    drop(pages);
    site.script.open.closed().await;
}

#[tokio::test]
async fn a_log_continues_after_an_id_beside_a_reader_who_never_reads() {
    let site = Site::start(FULL).await;
    let _never_read = site.send(&format!("GET {LOG}"), "").await;
    let first = site.send(&format!("GET /v1/stream?of={LOG}"), "").await.event().await;
    assert_eq!(first["of"], LOG);
    let head = format!("GET {LOG}\nLast-Event-ID: {}", first["id"].as_str().unwrap());
    assert_eq!(site.send(&head, "").await.event().await["offset"], 10_000);
    assert_eq!(site.status(&format!("GET {LOG}=false")).await, 413);
}

#[tokio::test]
async fn unread_answers_have_a_limit() {
    let site = Site::start(FULL).await;
    let unread = site.send("GET /v1/tasks?job=large", "").await;
    assert_eq!(site.status("GET /v1/tasks?job=large").await, 429);
    assert_eq!(site.status("GET /v1/jobs").await, 200);
    unread.bytes().await;
    assert_eq!(site.status("GET /v1/tasks?job=large").await, 200);
}

#[tokio::test]
async fn a_stream_ends_with_its_key() {
    let site = Site::start(FULL).await;
    let stream = site.send("GET /v1/stream?of=/v1/events?follow", "").await;
    assert_eq!((stream.status, site.keys.end_all(&ann().user)), (200, Ok(1)));
    stream.bytes().await;
    site.script.open.closed().await;
}

#[tokio::test]
async fn connections_without_a_key_keep_nobody_out_and_end_no_stream() {
    let site = Site::start(FULL).await;
    let mut idle = Vec::new();
    let mut stream = site.send(&format!("GET {LOG}"), "").await;
    for _ in 0..800 {
        idle.push(tokio::net::TcpStream::connect(site.address).await.unwrap());
        tokio::task::yield_now().await;
    }
    assert_eq!(site.status("GET /v1/jobs").await, 200);
    // More than the buffers of the connection hold.
    for _ in 0..1_000 {
        stream.event().await;
    }
}
