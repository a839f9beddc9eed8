//! Finds a service by its name, without converting it.

use crate::{
    Disk, Input,
    load::load_for_name,
    message::{Message, Result},
    units::label,
};

/// A service as the files declare it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeclaredService {
    pub name: String,
    pub profiles: Vec<String>,
}

/// Returns the service with this name, whichever profiles are selected. The name may be spelled as in the service's job.
///
/// # Errors
/// Fails if the files cannot be loaded.
pub fn find_service(input: &Input, disk: &dyn Disk, name: &str) -> Result<Option<DeclaredService>, Message> {
    let (top, _) = load_for_name(input, disk)?;
    let mut services = top.need("services")?.entries()?;
    let Some((name, node)) = services.find(|(written, _)| *written == name || label(written) == name) else {
        return Ok(None);
    };
    let profiles = node.items_of("profiles")?.iter().filter_map(|profile| profile.as_text());
    Ok(Some(DeclaredService { name: name.into(), profiles: profiles.map(String::from).collect() }))
}
