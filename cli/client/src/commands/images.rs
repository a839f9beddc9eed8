//! `covey image`: images, and credentials of registries.

mod piped;
mod push;

use std::{
    io::{self, Read},
    path,
};

use api::{Secret, calls};

use crate::{
    args::Image,
    failure::Failure,
    output,
    session::{Session, push::Audience},
};

pub(super) fn describe(args: &Image) -> String {
    match args {
        Image::Load { file, .. } if file.as_os_str() == "-" => "load the image".into(),
        Image::Load { file, .. } => format!("load {}", file.display()),
        Image::Push { source, .. } if source == "-" => "push the image".into(),
        Image::Push { source, .. } => format!("push {source}"),
        Image::Pull { reference } => format!("pull {reference}"),
        Image::Login { registry, .. } => format!("log in to {registry}"),
        Image::Logout { registry } => format!("log out of {registry}"),
        Image::Prune { .. } => "remove unused images".into(),
        Image::Ls => "list images".into(),
        Image::Rm { reference } => format!("remove image {reference}"),
    }
}

pub(super) async fn image(args: Image, session: &Session) -> Result<(), Failure> {
    match args {
        Image::Push { source, name } => {
            session.out.print(&push::image(&source, name, session).await?, output::images)
        }
        Image::Load { file, name } if !session.is_local() => {
            session.out.print(&push::archive(&file, name, Audience::AllUsers, session).await?, output::loaded)
        }
        Image::Load { file, name } if file.as_os_str() == "-" => {
            session.out.print(&piped::load(name, session).await?, output::loaded)
        }
        Image::Load { file, name } => {
            // Make the path absolute, because the agent reads the file and has a different working directory.
            let path = path::absolute(&file).map_err(Failure::system("find the current directory"))?;
            let path = path.to_str().ok_or_else(|| {
                Failure::Arguments(format!("the path {} is not UTF-8: rename the file", path.display()))
            })?;
            let call = calls::LoadImage { path: path.to_owned(), name };
            session.out.print(&session.ask_with_bar(call).await?, output::loaded)
        }
        Image::Pull { reference } => {
            session.out.print(&session.ask_with_bar(calls::PullImage { reference }).await?, output::images)
        }
        Image::Login { registry, user, .. } => {
            let password = password()?;
            let call = calls::LogInToRegistry { registry, user, password };
            session.show(call, |done| output::logged_in(done, "logged in to")).await
        }
        Image::Logout { registry } => {
            let call = calls::LogOutOfRegistry { registry };
            session.show(call, |done| output::logged_in(done, "logged out of")).await
        }
        Image::Prune { loaded } => {
            let call = calls::PruneImages { unused_ms: 0, loaded };
            session.show(call, |done| output::pruned(done, loaded)).await
        }
        Image::Ls => session.show(calls::ListImages {}, output::images).await,
        Image::Rm { reference } => {
            let done = session.ask(calls::RemoveImage { reference: reference.clone() }).await?;
            session.out.print(&done, |done| output::removed(done, &reference))
        }
    }
}

/// The maximum password size in bytes. Longer input is a mistake, such as the wrong file.
const MAX_PASSWORD_SIZE: u64 = 64 << 10;

/// Reads the password from standard input, without the newline at its end.
fn password() -> Result<Secret, Failure> {
    let read = io::read_to_string(io::stdin().take(MAX_PASSWORD_SIZE));
    let text = read.map_err(Failure::system("read the password"))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(Failure::Arguments("standard input is empty: it must contain the password".into()));
    }
    Ok(Secret(password.to_owned()))
}
