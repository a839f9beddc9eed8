//! `show` for nodes, images, volumes, secrets and users. Each picks from the response of `ls`, so it reveals
//! nothing that the user cannot list.

use api::{
    JobName, calls,
    documents::{List, cell::User, images::Image, node::Node, secrets::KnownSecret, volumes::Volumes},
};
use model::{error::ErrorCode, util::text::nearest};
use oci_image::reference::Reference;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{
    args::values::names::VolumeName,
    document,
    failure::Failure,
    output::{details, full_name, joined, printable},
    session::Session,
};

pub(super) async fn node(name: &str, session: &Session) -> Result<(), Failure> {
    let list = session.ask(calls::ListNodes {}).await?;
    let names = |node: &Node| vec![node.name.to_lowercase(), node.id.to_string()];
    print_one(&pick(list, "node", &name.to_lowercase(), names)?, details::node, session)
}

pub(super) async fn image(reference: &str, session: &Session) -> Result<(), Failure> {
    let normalized =
        |text: &str| text.parse::<Reference>().map_or_else(|_| text.to_owned(), |parsed| parsed.to_string());
    let list = session.ask(calls::ListImages {}).await?;
    let names = |image: &Image| vec![normalized(&image.reference)];
    print_one(&pick(list, "image", &normalized(reference), names)?, details::image, session)
}

pub(super) async fn secret(secret: &JobName, session: &Session) -> Result<(), Failure> {
    let wanted = full_name(secret.owner.as_deref().unwrap_or_default(), &secret.name, None);
    let list = session.ask(calls::ListSecrets {}).await?;
    let names = |secret: &KnownSecret| vec![full_name(&secret.owner, &secret.name, None)];
    print_one(&pick(list, "secret", &wanted, names)?, details::secret, session)
}

pub(super) async fn user(name: &str, session: &Session) -> Result<(), Failure> {
    let list = session.ask(calls::ListUsers {}).await?;
    print_one(&pick(list, "user", name, |user: &User| vec![user.name.clone()])?, details::user, session)
}

/// The JSON is a list, because several nodes can have volumes of the same task.
pub(super) async fn volume(volume: &VolumeName, session: &Session) -> Result<(), Failure> {
    let job = &volume.task.job;
    let mut wanted = full_name(job.owner.as_deref().unwrap_or_default(), &job.name, Some(volume.task.index));
    if let Some(name) = &volume.name {
        wanted = format!("{wanted}/{name}");
    }
    let names = |item: &Volumes| {
        let task = full_name(&item.volumes.owner, &item.volumes.job, Some(item.volumes.index));
        let mut names: Vec<String> = item.volumes.names.iter().map(|name| format!("{task}/{name}")).collect();
        names.push(task);
        names
    };
    let list = pick(session.ask(calls::ListVolumes {}).await?, "volume", &wanted, names)?;
    session.out.print_either(&list, &details::each(&document::parse(&list)?, details::volumes))
}

/// Reduces `list` to the items that have the name `wanted`. Fails if there are none.
fn pick<T: DeserializeOwned>(
    mut list: Value,
    noun: &str,
    wanted: &str,
    names_of: impl Fn(&T) -> Vec<String>,
) -> Result<Value, Failure> {
    let all: List<T> = document::parse(&list)?;
    let names: Vec<String> = all.items.iter().flat_map(&names_of).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    if !names.contains(&wanted) {
        let mut message = format!("there is no {noun} {}", printable(wanted));
        if !all.coverage.missing.is_empty() {
            message += &format!(
                " on the nodes that responded (no response from {})",
                joined(&all.coverage.missing, ", ")
            );
        }
        let guess = nearest(wanted, &names).map(|name| format!("did you mean {}? ", printable(name)));
        let hint = format!("{}`covey {noun} ls` lists the {noun}s", guess.unwrap_or_default());
        return Err(Failure::new(ErrorCode::NotFound, message, Some(&hint)));
    }
    document::retain(&mut list, |item| {
        document::parse::<T>(item).is_ok_and(|item| names_of(&item).iter().any(|name| name == wanted))
    });
    Ok(list)
}

/// Prints the only item of `list`.
fn print_one<T: DeserializeOwned>(
    list: &Value,
    show: impl Fn(&T) -> String,
    session: &Session,
) -> Result<(), Failure> {
    let parsed: List<T> = document::parse(list)?;
    session.out.print_either(&list["items"][0], &details::each(&parsed, show))
}
