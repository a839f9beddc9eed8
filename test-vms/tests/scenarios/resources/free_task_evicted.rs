use crate::scenarios::fixture::{Cell, names};

const MIB: u64 = 1 << 20;

/// Memory runs short on a host: the task of the free band is evicted and runs elsewhere. The others are not affected.
#[testing::needs(root, tools)]
#[test]
fn a_free_task_is_evicted_and_runs_elsewhere() {
    let cell = Cell::with_memory("reclaimed", 2, 480 * MIB);
    cell.covey("h1", &["drain", "h2"]).unwrap();
    // The limits add up to the whole host, but nothing uses its memory yet. Production is submitted last, and is
    // admitted regardless of the other bands.
    for (name, band, memory) in [("sums", "batch", 75), ("rest", "free", 145), ("web", "production", 256)] {
        let keys = format!("cpu = \"50m\"\nmemory = \"{memory}MiB\"");
        cell.run("h1", &cell.band_job(name, band, &keys));
    }
    let here = names(&["h1"]);
    let before = ["web", "sums", "rest"].map(|name| cell.wait_listening("h1", name, 1, &here)[&0].clone());
    cell.covey("h1", &["undrain", "h2"]).unwrap();
    let [web, sums, rest] = &before;
    // The free task alone must be enough, also if production stalls on a busy machine and gets twice the headroom.
    cell.http_get(sums, "/alloc?mib=60");
    cell.http_get(rest, "/alloc?mib=130");
    // Within its limit, so this memory is guaranteed.
    let kept = cell.http_get(web, "/alloc?mib=240");
    assert!(kept.contains("240 MiB kept"), "{kept}");

    let moved = cell.wait_running("h1", "rest", 1, &names(&["h2"]))[&0].clone();
    assert!(moved.generation > rest.generation, "{rest:?} {moved:?}");
    for was in [web, sums] {
        let name = if was == web { "web" } else { "sums" };
        assert_eq!(&cell.wait_running("h1", name, 1, &here)[&0], was, "{name} is not affected");
    }
    let reclaimed = |job: &str| {
        let events = cell.json("h1", &["events", "--job", job]).unwrap();
        let of_kind = |event: &&serde_json::Value| event["kind"] == "evicted";
        events["items"].as_array().unwrap().iter().filter(of_kind).count()
    };
    assert_eq!(["web", "sums", "rest"].map(reclaimed), [0, 0, 1]);
}
