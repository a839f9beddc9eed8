//! Loads, pulls, resolves and removes the cell's images.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use agent_control::{errors::invalid, turns::PerPrincipal};
use agent_core::explain::documents;
use agent_images::{Images, Push, names::private_names, own_manifest};
use agent_member::journal::Journal;
use api::{
    calls,
    documents::{
        Coverage, List,
        images::{ArchiveFile, Image, ImagePorts, ImagesPruned},
    },
};
use host::{clock, own_thread::in_own_thread};
use ledger::Role;
use model::{
    error::Refusal,
    ids::{JobKey, NodeId},
    image::{Pinned, folder},
    job::Job,
};
use oci_image::{
    cancellation::CancelOnDrop,
    digest::Digest,
    layout::{self, PushedArchive},
    processor::ARCHITECTURE,
    reference::Reference,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::sleep,
};
use wire::images::ImageName;

use crate::request::{
    connection::{Incoming, Out, Stopped},
    context::Context,
    handler::{Client, DirectHandler, Responded, UploadHandler},
};

/// The maximum interval between progress messages. A client that hears nothing for too long treats this node
/// as dead.
pub(crate) const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Receives the images that clients upload.
pub(crate) struct Uploads {
    pub(crate) images: Images,
    /// Each user may load one archive at a time, because that takes a thread and far more memory than the request.
    loads: PerPrincipal<1>,
}

impl Uploads {
    pub(crate) fn new(images: Images) -> Self {
        Uploads { loads: Default::default(), images }
    }

    /// Checks that the client may store an image as `name`, and returns the name under which it is stored.
    pub(crate) async fn admit(
        &self,
        cx: &Context<'_>,
        name: &str,
        share: bool,
    ) -> Result<Reference, Refusal> {
        let images = &self.images.charged_to(namespace(cx));
        let reference = images.name_of_upload(name, namespace(cx), share)?;
        images.check_jobs_using(&cx.stamp.principal, name)?;
        images.make_room_for(&reference).await?;
        Ok(reference)
    }

    /// Collects those of the files that the cell has.
    pub(crate) async fn begin(
        &self,
        cx: &Context<'_>,
        files: &[ArchiveFile],
        out: &mut Out,
    ) -> Result<Push, Stopped> {
        let images = &self.images.charged_to(namespace(cx));
        let turns = self.loads.semaphore(&cx.stamp.principal);
        let beginning = async {
            let _turn = turns.acquire().await;
            images.begin_push(&cx.stamp.principal, files).await
        };
        let what = "collecting the layers that the cell has";
        Ok(out.during(what, MAX_PROGRESS_INTERVAL, Box::pin(beginning)).await??)
    }

    /// Loads a push whose files have all arrived. `name` is what the client calls the image.
    pub(crate) async fn load(
        &self,
        cx: &Context<'_>,
        push: Push,
        reference: Reference,
        name: &str,
        pushed_bytes: u64,
        out: &mut Out,
    ) -> Result<List<Image>, Stopped> {
        let images = &self.images.charged_to(namespace(cx));
        let turns = self.loads.semaphore(&cx.stamp.principal);
        let what = format!("loading {name}");
        let turn = out.during(&what, MAX_PROGRESS_INTERVAL, turns.clone().acquire_owned()).await?.ok();
        let source = Source::Pushed(push.archive());
        let loaded = load_file(cx.journal, images, source, Some(reference), turn, what, out).await;
        // A client that has lost its connection may come back for another attempt.
        if !matches!(loaded, Err(Stopped::Frame(_))) {
            push.finish();
        }
        let mut loaded = loaded?;
        for image in &mut loaded.items {
            image.pushed_bytes = Some(pushed_bytes);
        }
        Ok(loaded)
    }
}

impl DirectHandler for calls::LoadImage {
    type State = Images;

    /// `covey image load`: reads the archive on this node, then replicates the image to other nodes. Sends the
    /// progress of both steps.
    async fn respond(self, cx: &Context<'_>, images: &Images, client: Client<'_>) -> Responded<Self> {
        let path = PathBuf::from(self.path);
        if !path.is_absolute() {
            return Err(
                invalid(format!("cannot load {}: the node needs an absolute path", path.display())).into()
            );
        }
        let name = self.name.as_deref().map(Reference::from_str).transpose().map_err(invalid)?;
        let what = format!("loading {}", path.display());
        load_file(cx.journal, images, Source::Path(path), name, None, what, client.out).await
    }
}

impl UploadHandler for calls::UploadImage {
    type State = Uploads;

    /// `covey image push`: receives the files of an archive that the cell lacks, and loads the image.
    async fn receive(
        self,
        cx: &Context<'_>,
        uploads: &Uploads,
        read: Incoming<'_>,
        out: &mut Out,
    ) -> Responded<Self> {
        let reference = uploads.admit(cx, &self.name, self.share).await?;
        out.request_upload().await?;
        let mut push = uploads.begin(cx, &self.files, out).await?;
        out.item(push.missing_files()).await?;
        let pushed_bytes = push.receive(read).await?;
        uploads.load(cx, push, reference, &self.name, pushed_bytes, out).await
    }
}

/// Where the files of an archive are.
enum Source {
    Path(PathBuf),
    Pushed(PushedArchive),
}

fn load_failed(error: layout::Error) -> Refusal {
    let hint = matches!(error, layout::Error::NoPlatform { .. }).then(|| {
        format!(
            "build the image with --platform linux/{ARCHITECTURE}, or send it to a node of its own architecture with --node"
        )
    });
    Refusal { hint, ..invalid(error) }
}

/// Loads an archive and replicates its images. Loading is cancelled if the client disconnects, and `turn` is
/// held until it has stopped. `what` is the progress text.
async fn load_file(
    journal: &Journal,
    images: &Images,
    source: Source,
    name: Option<Reference>,
    turn: Option<OwnedSemaphorePermit>,
    what: String,
    out: &mut Out,
) -> Result<List<Image>, Stopped> {
    let store = images.store().clone();
    let payer = images.payer();
    let (tell, mut told) = mpsc::channel(1);
    let waiting = CancelOnDrop::default();
    let cancellation = waiting.cancellation();
    let work = in_own_thread(move || {
        let _turn = turn;
        // A progress report is dropped if the previous one was not sent yet, so that loading never waits for
        // the client.
        let mut report = |done: u64, total: u64| {
            // A later report supersedes a dropped one.
            let _ = tell.try_send((done, total));
        };
        let payer = payer.as_ref();
        let name = name.as_ref();
        match source {
            Source::Path(path) => layout::load_for(payer, &cancellation, &store, &path, name, &mut report),
            Source::Pushed(files) => {
                layout::load_pushed(payer, &cancellation, &store, files, name, &mut report)
            }
        }
    });
    let mut work = std::pin::pin!(work);
    let mut last = (0, 0);
    let loaded = loop {
        tokio::select! {
            biased;
            Some(progress) = told.recv() => last = progress,
            loaded = &mut work => break loaded,
            // Only sending reveals that the client has left.
            () = sleep(MAX_PROGRESS_INTERVAL) => {}
        }
        let (done, total) = last;
        out.progress(&what, done, total).await?;
    };
    let loaded = loaded.map_err(|why| invalid(format!("loading the image was interrupted: {why}")))?;
    let mut items = Vec::new();
    for image in images.explain_limit(loaded.map_err(load_failed)).await? {
        private_names::record(
            journal,
            "image_loaded",
            format!("loaded {} ({})", image.reference, image.digest),
        );
        let name = images.named_image(&image.reference).map_err(invalid)?;
        let name =
            name.ok_or_else(|| invalid(format!("{} was removed while it was loaded", image.reference)))?;
        items.push(replicate(images, name, out).await?);
    }
    Ok(documents::list(clock::now().wall_ms, Coverage::default(), items))
}

/// Returns the user to whom this client's image names are private, or `None` for an admin.
pub(crate) fn namespace<'a>(cx: &'a Context<'_>) -> Option<&'a str> {
    (cx.ledger().role(&cx.stamp.principal) != Some(Role::Admin)).then_some(cx.stamp.principal.owner())
}

/// `covey image pull`: fetches the image from the registry, taking from other nodes any blobs that they have,
/// and then replicates it.
pub(crate) async fn pull(
    cx: &Context<'_>,
    images: &Images,
    reference: String,
    out: &mut Out,
) -> Result<List<Image>, Stopped> {
    let (tell, mut told) = mpsc::channel(1);
    let images = &images.charged_to(namespace(cx));
    let mut pulling = std::pin::pin!(images.pull_image(&reference, namespace(cx), tell));
    let mut last = (format!("pulling {reference}"), 0, 0);
    let pulled = loop {
        tokio::select! {
            pulled = &mut pulling => break pulled?,
            Some(moved) = told.recv() => last = moved,
            () = sleep(MAX_PROGRESS_INTERVAL) => {}
        }
        let (what, done, total) = &last;
        out.progress(what, *done, *total).await?;
    };
    let image = match pulled.name {
        Some(name) => replicate(images, name, out).await?,
        None => Image {
            reference: reference.clone(),
            digest: pulled.digest.to_string(),
            nodes: vec![images.node_name(cx.cell.me())],
            ..Image::default()
        },
    };
    let pulled_bytes = Some(pulled.fetched.bytes);
    let from = Some(pulled.fetched.sources);
    let items = vec![Image { pulled_bytes, from, ..image }];
    Ok(documents::list(clock::now().wall_ms, Coverage::default(), items))
}

/// Replicates the image to other nodes, and sends the progress.
async fn replicate(images: &Images, name: ImageName, out: &mut Out) -> Result<Image, Stopped> {
    let reference = name.reference.clone();
    let (tell, mut told) = mpsc::channel(1);
    let mut spreading = std::pin::pin!(images.replicate(name, tell));
    let mut steps = BTreeMap::<NodeId, (u64, u64)>::new();
    loop {
        tokio::select! {
            kept = &mut spreading => return Ok(kept),
            Some((node, done, total)) = told.recv() => {
                steps.insert(node, (done, total));
                let nodes: Vec<String> = steps.keys().map(|node| images.node_name(*node)).collect();
                let what = format!("copying {reference} to {}", nodes.join(" and "));
                let (done, total) = steps.values().fold((0, 0), |sum, step| (sum.0 + step.0, sum.1 + step.1));
                out.progress(&what, done, total).await?;
            }
        }
    }
}

impl DirectHandler for calls::ListImages {
    type State = Images;

    /// `covey image ls`: lists the images of all nodes that the client may see.
    async fn respond(self, cx: &Context<'_>, images: &Images, _: Client<'_>) -> Responded<Self> {
        let mut all = images.list().await?;
        if namespace(cx).is_some() {
            all.names.retain(|row| images.is_visible_to(&cx.stamp.principal, &row.name));
        }
        let items = all.names.into_iter().map(|row| {
            let nodes: BTreeSet<String> = row.nodes.iter().map(|node| images.node_name(*node)).collect();
            row.name.document(nodes.into_iter().collect())
        });
        // No placer is involved, so the coverage lists only the nodes that did not respond.
        Ok(documents::list(clock::now().wall_ms, Coverage::without(all.unanswered), items.collect()))
    }
}

/// Resolves each of a job's image names to the manifests that the job is pinned to (PROTOCOL image-variants).
/// The names in `builds` are left out if the cell does not have them yet.
pub(crate) async fn pin(
    cx: &Context<'_>,
    images: &Images,
    job: &Job,
    owner: &str,
    builds: &[String],
) -> Result<BTreeMap<String, String>, Refusal> {
    let key = JobKey { owner: owner.to_owned(), name: job.name.clone() };
    let mut pinned = BTreeMap::new();
    for name in job.images() {
        let named = |why: Refusal| Refusal {
            message: format!("image `{name}` of job {}: {}", job.name, why.message),
            ..why
        };
        // A seed is deleted once it has filled its volume, which must not block changes to the job.
        if folder::is_seed(name)
            && let Some(known) =
                cx.ledger().jobs.get(&key).and_then(|record| record.images.get(name).cloned())
        {
            pinned.insert(name.to_owned(), known);
            continue;
        }
        let will_be_built = builds.iter().any(|build| build == name);
        if will_be_built {
            super::check_visibility(cx, name).map_err(named)?;
            let since_ms = user_since_ms(cx, cx.stamp.principal.owner());
            if images.lacks_tag(name, namespace(cx), since_ms).await {
                continue;
            }
        }
        if !will_be_built
            && let Some(kept) = Box::pin(super::tags::followed_image(cx, images, job, owner, name)).await
        {
            pinned.insert(name.to_owned(), kept);
            continue;
        }
        let image = resolve(cx, images, name).await.map_err(named)?;
        if !will_be_built && namespace(cx).is_none() {
            check_not_outdated(cx, images, &key, name, Pinned(&image)).await.map_err(named)?;
        }
        pinned.insert(name.to_owned(), image);
    }
    Ok(pinned)
}

/// Keeps an admin from switching a job to a shared image by accident, when the job's owner has a newer image of that
/// name. The admin must choose, because the newer image may come from an API token with fewer rights than the job gets.
async fn check_not_outdated(
    cx: &Context<'_>,
    images: &Images,
    job: &JobKey,
    name: &str,
    shared: Pinned<'_>,
) -> Result<(), Refusal> {
    let current = cx.ledger().jobs.get(job).and_then(|record| record.images.get(name).cloned());
    if current.is_none_or(|current| shared.is_same(Pinned(&current))) {
        return Ok(());
    }
    let newer = images.newer_private_image(name, &job.owner, user_since_ms(cx, &job.owner)).await;
    let Some(newer) = newer.filter(|newer| !shared.is_same(Pinned(&newer.pinned))) else { return Ok(()) };
    if Box::pin(images.admin_upload(name)).await.is_some_and(|upload| upload.set_ms >= newer.set_ms) {
        return Ok(());
    }
    let message = format!(
        "the name is ambiguous: for an admin it means {}, but `{}` or their API token has since stored {} under it",
        shared.short_digest(),
        job.owner,
        Pinned(&newer.pinned).short_digest()
    );
    let hint = format!(
        "to run the newer image, write {} in the job; otherwise push or pull {name} again",
        newer.name
    );
    Err(Refusal::conflict(message, &hint))
}

/// Resolves an image name for the client, if they may use that image.
pub(crate) async fn resolve(cx: &Context<'_>, images: &Images, name: &str) -> Result<String, Refusal> {
    super::check_visibility(cx, name)?;
    let user = namespace(cx);
    let since_ms = user_since_ms(cx, cx.stamp.principal.owner());
    if let Some(user) = user {
        images.check_access(&cx.stamp.principal, name).await?;
        if let Some(upload) = Box::pin(images.admin_upload_for(&cx.stamp.principal, name)).await {
            let own = Box::pin(images.newer_private_image(name, user, since_ms)).await;
            return Ok(own.filter(|own| own.set_ms > upload.set_ms).unwrap_or(upload).pinned);
        }
    }
    images.charged_to(user).resolve_for(name, user, since_ms).await
}

/// Reads the configuration of an image, from other nodes or the registry if this node does not have it.
pub(crate) async fn config(
    cx: &Context<'_>,
    images: &Images,
    name: &str,
    pinned: Pinned<'_>,
) -> Result<oci_image::content::Image, Refusal> {
    // Any variant will do, but this node is most likely to have its own.
    let first = || Digest::from_str(pinned.first_manifest()).map_err(|e| invalid(format!("{name}: {e}")));
    let manifest = own_manifest(name, pinned).or_else(|_| first())?;
    images.charged_to(namespace(cx)).describe_promptly(name, manifest).await
}

/// When `user` got the name of a removed user, or 0 if nobody had the name before.
fn user_since_ms(cx: &Context<'_>, user: &str) -> u64 {
    cx.ledger().reissued_names.get(user).map_or(0, |reissue| reissue.at_ms)
}

impl DirectHandler for calls::InspectImage {
    type State = Images;

    /// The ports that an image exposes.
    async fn respond(self, cx: &Context<'_>, images: &Images, client: Client<'_>) -> Responded<Self> {
        let name = self.reference.as_str();
        // Reject `file://` references: resolving one would build an image, which needs a right. Such an image
        // exposes no ports anyway.
        Reference::from_str(name).map_err(invalid)?;
        let what = format!("looking up {name}");
        let pinned = client.out.during(&what, MAX_PROGRESS_INTERVAL, resolve(cx, images, name)).await??;
        let digest = Pinned(&pinned).digest();
        let reading = config(cx, images, name, Pinned(&pinned));
        let image = client.out.during(&what, MAX_PROGRESS_INTERVAL, reading).await??;
        let ports = image.exposed_ports.iter().filter_map(|port| port.split('/').next()?.parse().ok());
        let volumes = image.volumes.iter().cloned().collect();
        Ok(ImagePorts {
            digest: digest.to_string(),
            ports: ports.collect(),
            volumes,
            entrypoint: image.entrypoint,
            cmd: image.cmd,
        })
    }
}

impl DirectHandler for calls::RemoveImage {
    type State = Images;

    /// `covey image rm`: removes the name on all nodes. The content is removed too, unless another name, a task
    /// or a job uses it.
    async fn respond(self, cx: &Context<'_>, images: &Images, _: Client<'_>) -> Responded<Self> {
        // A job that uses the image may have just been stopped through another node.
        cx.cell.catch_up().await;
        match namespace(cx) {
            Some(user) => Ok(images.remove_own(&self.reference, user).await?),
            None => Ok(images.remove_as_admin(&self.reference).await?),
        }
    }
}

impl DirectHandler for calls::PruneImages {
    type State = Images;

    /// `covey image prune`: removes the images that no job uses, on all nodes.
    async fn respond(self, _: &Context<'_>, images: &Images, _: Client<'_>) -> Responded<Self> {
        let (all, missing) = images.prune(self.unused_ms, self.loaded).await;
        let freed_bytes: u64 = all.iter().map(|pruned| pruned.freed_bytes).sum();
        let images: BTreeSet<String> = all.iter().flat_map(|pruned| pruned.images.iter().cloned()).collect();
        let list = documents::list(clock::now().wall_ms, Coverage::without(missing), all);
        Ok(ImagesPruned { list, changed: freed_bytes > 0 || !images.is_empty(), freed_bytes, images })
    }
}
