use std::path::Path;

use test_vms::Result;
use test_vms::lab::Lab;

/// Loads an image on any host; the cell replicates it.
pub(crate) fn image(lab: &Lab, file: &Path) -> Result<()> {
    let host = lab.host_with_agent()?;
    // The host sees this machine's files, but the command runs in another working directory.
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_path_buf());
    print!("{}", lab.covey(&host, &["image", "load", &file.display().to_string()])?);
    Ok(())
}
