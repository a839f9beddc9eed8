//! `covey volume`.

use wire::{Call, ReadCall, documents::volume::volumes_of};

use crate::{
    args::Volume,
    failure::Failure,
    names::TaskName,
    output::{self, Output},
    session::Session,
};

pub(super) async fn volume(args: Volume, session: &Session, out: &mut Output) -> Result<(), Failure> {
    match args {
        Volume::Ls => {
            out.print(&volumes_of(session.ask(Call::Read(ReadCall::Nodes)).await?), output::volumes)
        }
        Volume::Rm { volume, on } => {
            let TaskName { job, index } = volume.task;
            let call = Call::VolumeRm { job, index, name: volume.name, on };
            out.print(&session.ask(call).await?, output::volumes_removed)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_are_sorted_by_job_and_not_by_node() {
        let of_node = |name: &str, index: u32| {
            json!({"name": name, "state": "alive", "volumes": [
            {"owner": "ann", "job": "db", "index": index, "names": ["data"], "bytes": 4096}]})
        };
        let nodes = json!({"as_of": "t", "stale": false, "missing": ["n9"], "items": [
            of_node("n1", 11), of_node("n2", 2), {"name": "old"}]});
        let list = volumes_of(nodes);
        let order: Vec<_> =
            list["items"].as_array().into_iter().flatten().map(|item| &item["index"]).collect();
        assert_eq!(order, [2, 11]);
        let first = json!({"owner": "ann", "job": "db", "index": 2, "names": ["data"], "bytes": 4096, "node": "n2",
                           "state": "alive"});
        assert_eq!((&list["items"][0], &list["missing"]), (&first, &json!(["n9"])));
        let table = output::volumes(&serde_json::from_value(list).unwrap_or_default());
        assert!(table.contains("ann/db/2") && table.contains("4.0 KiB"), "{table}");
    }
}
