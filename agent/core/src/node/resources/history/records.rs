//! The stored form of the history: one JSON record per job, keyed by name, and one for the exit counts.

use std::collections::BTreeMap;

use estimate::JobProfile;
use model::ids::JobKey;

use super::History;

impl History {
    /// Reads the stored records. One that cannot be read is left out, with a warning.
    pub fn from_records(
        records: Vec<(String, Vec<u8>)>,
        endings: Option<Vec<u8>>,
        warnings: &mut Vec<String>,
    ) -> History {
        let mut jobs = BTreeMap::new();
        for (name, bytes) in records {
            let Some((owner, job)) = name.split_once('/') else { continue };
            match serde_json::from_slice(&bytes) {
                Ok(history) => drop(jobs.insert(JobKey { owner: owner.into(), name: job.into() }, history)),
                Err(why) => {
                    warnings
                        .push(format!("the usage profile of job {name} cannot be read and is reset: {why}"));
                }
            }
        }
        let endings = endings.map(|bytes| serde_json::from_slice(&bytes)).transpose().unwrap_or_else(|why| {
            warnings.push(format!("the record of why tasks ended cannot be read and is reset: {why}"));
            None
        });
        History { jobs, endings: endings.unwrap_or_default(), ..History::default() }
    }

    /// Serializes the history into one record per job and one for the exit counts.
    pub fn to_records(&self) -> (BTreeMap<String, Vec<u8>>, Vec<u8>) {
        let one = |(job, history): (&JobKey, &JobProfile)| {
            let bytes = serde_json::to_vec(history).ok()?;
            Some((job.to_string(), bytes))
        };
        let jobs = self.jobs.iter().filter_map(one).collect();
        (jobs, serde_json::to_vec(&self.endings).unwrap_or_default())
    }
}
