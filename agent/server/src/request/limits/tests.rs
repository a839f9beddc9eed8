#![allow(clippy::unwrap_used)]

use std::io::Cursor;

use api::{Call, JobName, calls};
use model::{
    error::ErrorCode,
    ids::{NodeId, RequestId},
};
use tokio::io::{AsyncWriteExt, duplex};

use super::*;

fn impatient() -> Intake {
    Intake { patience: Duration::from_millis(20), ..Intake::default() }
}

fn who(name: &str) -> Principal {
    Principal(name.into())
}

fn request(call: Call) -> Request {
    Request {
        protocol: PROTOCOL.into(),
        principal: Some(who("ann")),
        id: RequestId("1".into()),
        call,
        confirmed: false,
    }
}

fn run(document: Value) -> Call {
    Call::from(calls::RunAll::one(document.into(), None, None))
}

async fn read(intake: &Intake, by: &str, call: Call) -> Result<(Request, Held), Refusal> {
    let bytes = frame::encode(&request(call)).unwrap();
    match intake.read(&mut Cursor::new(bytes), &who(by)).await {
        Ok(read) => Ok(read.unwrap()),
        Err(Stopped::Refused(refusal)) => Err(refusal),
        Err(other) => panic!("{other}"),
    }
}

/// The client receives the reason, although it was still sending.
#[tokio::test]
async fn a_request_of_seven_megabytes_is_refused_with_its_length_and_the_bound() {
    let job = JobName { owner: None, name: "a".repeat(7_000_000) };
    let bytes = frame::encode(&request(Call::from(calls::Stop { job, index: None, prune: false }))).unwrap();
    let (mut client, mut server) = duplex(4096);
    let intake = Intake::default();
    let ann = who("ann");
    let (sent, read) = tokio::join!(client.write_all(&bytes), intake.read(&mut server, &ann));
    sent.unwrap();
    let Err(Stopped::Refused(refusal)) = read else { panic!("it was read") };
    assert_eq!(refusal.code, ErrorCode::Invalid);
    let length = bytes.len() - 4;
    let wanted = format!("the request has {length} bytes of JSON, and at most 2097152 are allowed");
    assert_eq!(refusal.message, wanted);
}

#[tokio::test]
async fn a_text_that_is_too_long_is_refused_by_name_and_not_kept() {
    let long = Request { id: RequestId("a".repeat(1_000_000)), ..request(Call::from(calls::ListJobs {})) };
    let refusal = admit(&long, NodeId(1)).unwrap_err();
    assert_eq!(refusal.code, ErrorCode::Invalid);
    assert_eq!(refusal.message, "the request's `id` has 1000000 bytes, and at most 128 are allowed");
    let other = Request { protocol: "a".repeat(1_000_000), ..request(Call::from(calls::ListJobs {})) };
    assert!(admit(&other, NodeId(1)).unwrap_err().message.len() < 1_000);
    assert_eq!(admit(&request(Call::from(calls::ListJobs {})), NodeId(1)).unwrap().id.0, "1");
}

/// Small values use far more memory than their text.
#[tokio::test]
async fn a_request_of_very_many_small_values_is_refused_before_they_are_made() {
    let many = Value::Array(vec![json!({}); 100_000]);
    let refusal = read(&impatient(), "ann", run(many)).await.err().unwrap();
    assert_eq!(refusal.code, ErrorCode::Invalid);
    assert!(refusal.message.contains("bytes in memory"), "{}", refusal.message);
    // Within a string, the same characters are not values.
    let text = json!({"env": "{\"}{[,".repeat(10_000)});
    assert!(read(&impatient(), "ann", run(text)).await.is_ok());
}

#[tokio::test]
async fn requests_under_way_take_no_more_than_their_share() {
    let intake = impatient();
    let document = || run(json!("a".repeat(1 << 20)));
    let fill = async |by: &str| {
        let mut held = Vec::new();
        loop {
            match read(&intake, by, document()).await {
                Ok((_, one)) => held.push(one),
                Err(refusal) => {
                    assert_eq!(refusal.code, ErrorCode::OverQuota, "{refusal}");
                    return (held, refusal.message);
                }
            }
        }
    };
    let (ann, why) = fill("ann").await;
    assert_eq!(
        (ann.len(), why.as_str()),
        (15, "your requests to this node have reached the memory limit of 32 MiB")
    );
    // Other principals can send requests until the total limit is reached. Root on this machine always can.
    let (bob, _) = fill("bob").await;
    assert_eq!(bob.len(), 15);
    let (_cid, _) = fill("cid").await;
    let (_dan, _) = fill("dan").await;
    let (eve, why) = fill("eve").await;
    assert!(eve.len() < 15 && why.contains("of all users"), "{} {why}", eve.len());
    assert!(read(&intake, ROOT, document()).await.is_ok());
    // Dropping the values releases the memory.
    drop(ann);
    assert!(read(&intake, "ann", document()).await.is_ok());
}

#[tokio::test]
async fn who_claims_a_length_and_sends_nothing_is_not_waited_for() {
    let (mut client, mut server) = duplex(64);
    client.write_all(&(1_u32 << 20).to_be_bytes()).await.unwrap();
    let read = impatient().read(&mut server, &who("ann")).await;
    assert!(matches!(read, Err(Stopped::Frame(FrameError::Broken(_)))));
}

#[tokio::test]
async fn one_user_takes_neither_all_streams_nor_all_computations() {
    let intake = impatient();
    let mut held = Vec::new();
    while let Ok(one) = read(&intake, "eve", Call::from(calls::ShowTop {})).await {
        held.push(one);
    }
    assert_eq!(held.len(), MAX_OPEN_REQUESTS);
    assert!(read(&intake, "ann", Call::from(calls::ShowTop {})).await.is_ok());

    let turns = agent_control::turns::Turns::default();
    let eve = who("eve");
    let ann = who("ann");
    let _first = turns.take(&eve).await.unwrap();
    tokio::select! {
        biased;
        _ = turns.take(&eve) => panic!("eve is served before ann"),
        turn = turns.take(&ann) => assert!(turn.is_ok()),
    }
}

#[tokio::test]
async fn a_user_gets_only_a_few_lists_at_a_time() {
    let intake = impatient();
    let mut open = Vec::new();
    let list = || Call::from(calls::ShowJob { job: JobName { owner: None, name: "web".into() } });
    for _ in 0..MAX_OPEN_LISTS {
        open.push(read(&intake, "ann", list()).await.unwrap());
    }
    assert_eq!(read(&intake, "ann", list()).await.err().unwrap().code, ErrorCode::OverQuota);
    read(&intake, "bob", list()).await.unwrap();
    open.pop();
    read(&intake, "ann", list()).await.unwrap();
}

#[tokio::test]
async fn all_tasks_of_an_owner_have_one_share_and_leave_him_his() {
    let intake = impatient();
    let mut held = Vec::new();
    while let Ok(one) =
        read(&intake, &format!("ann/ctl/{}#1.1#0", held.len()), Call::from(calls::ShowTop {})).await
    {
        held.push(one);
    }
    assert_eq!(held.len(), MAX_OPEN_TASK_REQUESTS);
    for other in ["ann", "bob/ctl/0#1.2#0"] {
        assert!(read(&intake, other, Call::from(calls::ShowTop {})).await.is_ok());
    }
}

#[tokio::test]
async fn a_client_with_an_unknown_call_learns_the_version_of_the_agent() {
    let request = json!({"protocol": PROTOCOL, "id": "1", "call": {"cell": {"teleport": {}}}});
    let mut input = Cursor::new(frame::encode(&request).unwrap());
    let Err(Stopped::Refused(refusal)) = Intake::default().read(&mut input, &who("ann")).await else {
        panic!("the request was not refused");
    };
    assert!(refusal.message.contains(upgrades::version()), "{}", refusal.message);
    assert!(refusal.hint.unwrap().contains("upgrade the cell"));
}

#[test]
fn a_call_with_an_unknown_field_is_refused() {
    let job = JobName::split("web");
    let stop = Call::from(calls::Stop { job, index: None, prune: false });
    for (call, place, path) in [
        (stop.clone(), "/call/jobs/stop", "call.jobs.stop.purge"),
        (stop, "/call/jobs/stop/job", "call.jobs.stop.job.purge"),
        (run(json!({"name": "web"})), "/call/jobs/run_all", "call.jobs.run_all.purge"),
        (run(json!({"name": "web"})), "/call/jobs/run_all/jobs/0", "call.jobs.run_all.jobs[0].purge"),
    ] {
        let with = |value: Value| {
            let mut sent = json!(request(call.clone()));
            sent.pointer_mut(place).unwrap()["purge"] = value;
            parse(sent.to_string().as_bytes())
        };
        let refusal = with(json!(true)).unwrap_err();
        assert!(
            refusal.message.contains(path) && refusal.message.contains(upgrades::version()),
            "{refusal:?}"
        );
        assert_eq!(with(json!(false)).unwrap().call, call);
    }
}
