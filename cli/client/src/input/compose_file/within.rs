//! `covey up --within`, which treats the files as hostile. Each path that they name goes through [`Within::resolve`].

use std::{
    fs, io,
    path::{self, Component, Path, PathBuf},
    sync::OnceLock,
};

use compose::clean_path;

/// As on Linux.
const MAX_LINKS: usize = 40;
const GIT_FOLDER: &str = ".git";

/// It holds for the whole process, so that no conversion can be started without it.
static CURRENT: OnceLock<Within> = OnceLock::new();

/// The only folder that may be read.
#[derive(Clone)]
pub(crate) struct Within {
    /// The folder, with its links resolved.
    pub(crate) root: PathBuf,
    /// The absolute path by which the user has named it.
    named: PathBuf,
    /// The files of `--env-file` that are outside. One that is inside could be a hostile link.
    env_files: Vec<PathBuf>,
}

/// Confines the rest of this process to `folder`.
pub(crate) fn enter(folder: &Path, env_files: &[PathBuf]) -> io::Result<()> {
    let within = Within::new(folder, env_files)?;
    CURRENT.get_or_init(|| within);
    Ok(())
}

/// Returns the folder of `--within`, if that was given.
pub(crate) fn current() -> Option<&'static Within> {
    CURRENT.get()
}

impl Within {
    fn new(folder: &Path, env_files: &[PathBuf]) -> io::Result<Within> {
        let root = folder.canonicalize()?;
        let named = clean_path(&path::absolute(folder)?);
        let mut outside = Vec::new();
        for file in env_files {
            let absolute = clean_path(&path::absolute(file)?);
            if !absolute.starts_with(&root) && !absolute.starts_with(&named) {
                outside.push(file.clone());
            }
        }
        Ok(Within { root, named, env_files: outside })
    }

    pub(super) fn is_env_file(&self, path: &Path) -> bool {
        self.env_files.iter().any(|file| file == path)
    }

    /// Whether a path that leads through no link may be read.
    pub(super) fn contains(&self, real: &Path) -> bool {
        let Ok(below) = real.strip_prefix(&self.root) else { return false };
        below.iter().next().is_none_or(|first| !first.eq_ignore_ascii_case(GIT_FOLDER))
    }

    /// Returns where a path really is, whether it exists or not. Fails as soon as the way there leaves the folder, so that
    /// the result never depends on what is outside.
    pub(super) fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let absolute = path::absolute(path)?;
        let mut real = PathBuf::new();
        let mut links = 0;
        match absolute.strip_prefix(&self.named) {
            Ok(below) => self.walk(&mut real, &self.root.join(below), &mut links)?,
            Err(_) => self.walk(&mut real, &absolute, &mut links)?,
        }
        if self.contains(&real) { Ok(real) } else { Err(refusal()) }
    }

    /// Checks a path that is sent with all that it contains.
    pub(super) fn check_tree(&self, path: &Path) -> io::Result<()> {
        if self.resolve(path)? == self.root && self.root.join(GIT_FOLDER).exists() {
            return Err(io::Error::other("it contains .git; mount a folder below it"));
        }
        Ok(())
    }

    fn walk(&self, real: &mut PathBuf, path: &Path, links: &mut usize) -> io::Result<()> {
        for part in path.components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir => _ = real.pop(),
                other => real.push(other),
            }
            if self.root.starts_with(&*real) {
                continue;
            }
            if !self.contains(real) {
                return Err(refusal());
            }
            match fs::read_link(&*real) {
                Ok(_) if *links >= MAX_LINKS => return Err(io::Error::other("it has too many links")),
                Ok(target) => {
                    *links += 1;
                    real.pop();
                    self.walk(real, &target, links)?;
                }
                // It is missing, or it is no link.
                Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput) => {}
                Err(_) if fs::symlink_metadata(&*real).is_ok_and(|meta| !meta.is_symlink()) => {}
                // A link that cannot be examined, for example because its path is too long, could lead anywhere.
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }
}

fn refusal() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "it is outside the files of the repository")
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::symlink;

    use compose::{Build, Facts, Input};
    use tempfile::TempDir;

    use super::*;
    use crate::{
        input::compose_file::{context::Context, disk::RealDisk},
        jobfile::readable::Readable,
    };

    /// Each of these names something that must not be read.
    const WAYS_OUT: [&str; 8] = [
        "../key",
        "../missing",
        "./link",
        "./dangling",
        "./up/key",
        "./detour",
        "./.git/config",
        "./git/config",
    ];

    fn repository() -> (TempDir, Within) {
        let home = tempfile::tempdir().unwrap();
        let root = home.path().join("repo");
        for folder in ["repo/.git", "repo/site", "other"] {
            fs::create_dir_all(home.path().join(folder)).unwrap();
        }
        for file in ["key", "repo/.git/config"] {
            fs::write(home.path().join(file), "TOKEN=hidden").unwrap();
        }
        fs::write(root.join("own"), "A=1").unwrap();
        for (link, target) in [
            ("link", "../key"),
            ("dangling", "../missing"),
            ("up", ".."),
            ("detour", "../other/../repo/own"),
            ("git", ".git"),
            ("site/link", "../../key"),
            ("inner", "site/../own"),
        ] {
            symlink(target, root.join(link)).unwrap();
        }
        let within = Within::new(&root, &[home.path().join("named.env"), root.join("link")]).unwrap();
        (home, within)
    }

    /// Returns the documents or the errors, as text.
    fn convert(within: &Within, text: &str, env_files: &[PathBuf]) -> String {
        let file = within.root.join("compose.yaml");
        fs::write(&file, text).unwrap();
        let mut disk = RealDisk::new(Readable::new(&within.root, &[]));
        disk.within = Some(within.clone());
        let input = Input {
            files: vec![file],
            directory: "shop".into(),
            env_files: env_files.into(),
            ..Input::default()
        };
        match compose::convert(&input, &disk, &Facts::default()) {
            Ok(stack) => stack.jobs[0].document.to_string(),
            Err(errors) => errors[0].text.clone(),
        }
    }

    fn is_refusal(text: &str) -> bool {
        text.contains("outside the files of the repository")
    }

    #[test]
    fn no_key_reads_or_probes_outside() {
        let (_home, within) = repository();
        for text in [
            "include: [PATH]",
            "services: {a: {extends: {file: PATH, service: a}}}",
            "services: {a: {image: i, env_file: PATH}}",
            "services: {a: {image: i, env_file: [{path: PATH, required: false}]}}",
            "services: {a: {image: i, volumes: ['PATH:/a']}}",
            "services: {a: {image: i, volumes: ['PATH:/a:ro']}}",
            "services: {a: {image: i, secrets: [s]}}\nsecrets: {s: {file: PATH}}",
            "services: {a: {image: i, configs: [c]}}\nconfigs: {c: {file: PATH}}",
            "services: {a: {build: {secrets: [s]}}}\nsecrets: {s: {file: PATH}}",
        ] {
            for path in WAYS_OUT {
                let result = convert(&within, &text.replace("PATH", path), &[]);
                assert!(is_refusal(&result), "{text} with {path}: {result}");
            }
        }
        let mount = |path| {
            convert(&within, &format!("services: {{a: {{image: i, volumes: ['{path}:/a:ro']}}}}"), &[])
        };
        assert!(mount("./inner").contains("A=1"));
        assert!(mount("./site").contains("files.invalid"), "a link is sent as a link, in an image");
        assert!(mount("./").contains("it contains .git"));
    }

    #[test]
    fn files_that_are_found_by_their_names_are_no_way_out() {
        let (home, within) = repository();
        let text = "services: {a: {image: '${IMAGE:-i}'}}";
        for name in [".env", "compose.override.yaml"] {
            symlink("../key", within.root.join(name)).unwrap();
            assert!(is_refusal(&convert(&within, text, &[])), "{name}");
            fs::remove_file(within.root.join(name)).unwrap();
        }
        fs::write(home.path().join("named.env"), "IMAGE=named").unwrap();
        assert!(convert(&within, text, &[home.path().join("named.env")]).contains("named"));
        assert!(is_refusal(&convert(&within, text, &[home.path().join("repo/link")])));
    }

    #[test]
    fn a_build_reads_nothing_outside_and_its_context_lacks_the_history() {
        let (_home, within) = repository();
        let root = &within.root;
        let build = Build { context: root.clone(), dockerfile: Some(root.join("own")), ..Build::default() };
        let read = |build: &Build| match Context::read_within(build, Some(&within)) {
            Ok(context) => context.manifest(),
            Err(why) => why.to_string(),
        };
        assert!(read(&build).contains("site/link") && !read(&build).contains("config"));
        for path in WAYS_OUT.map(|path| root.join(path)) {
            assert!(is_refusal(&read(&Build { dockerfile: Some(path.clone()), ..build.clone() })));
            assert!(is_refusal(&read(&Build { context: path, ..build.clone() })));
        }
        symlink("../key", root.join(".dockerignore")).unwrap();
        assert!(is_refusal(&read(&build)));
    }
}
