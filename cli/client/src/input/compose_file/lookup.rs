//! Finds the service that `covey run SERVICE` names.

use compose::DeclaredService;

use super::{Converted, Purpose, Request, disk::RealDisk, failure, input};
use crate::{
    failure::Failure,
    jobfile::{JobFile, readable::Readable},
};

/// Returns the service with this name, without a cell and without converting the files.
pub(crate) fn find_service(request: &Request<'_>, name: &str) -> Result<Option<DeclaredService>, Failure> {
    let (input, first) = input(request, Purpose::Show)?;
    let named = [input.files.as_slice(), input.env_files.as_slice()].concat();
    let disk = RealDisk::new(Readable::new(first.parent().unwrap_or(&first), &named));
    compose::find_service(&input, &disk, name).map_err(|error| failure(vec![error]))
}

impl Converted {
    /// Returns the job into which a service was converted.
    pub(crate) fn file_of_service(&self, service: &str) -> Option<&JobFile> {
        let converted = self.places.0.iter().find(|job| job.service == service)?;
        self.files.iter().find(|file| file.job.name == converted.name)
    }
}
