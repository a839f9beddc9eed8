//! Decides whether buildah, which is also Podman's builder, may use its layer cache.
//!
//! Buildah reuses the layer of a `RUN --mount` unless it notices that the mounted files have changed. Where it can miss
//! a change, the image would have old code.

use std::path::Path;

/// The first version that notices changes in a bind mount without `type`, and in a mount of another stage.
const NOTICES_BIND_MOUNTS: (u32, u32) = (1, 45);

/// Returns the option that turns the cache off, if this buildah needs it. `version` begins like `1.43.0`. `dockerfile` is
/// `None` if only the builder can read it.
pub(super) fn option(version: &str, dockerfile: Option<&[u8]>, context: &Path) -> Option<String> {
    let is_old = major_and_minor(version).is_none_or(|version| version < NOTICES_BIND_MOUNTS);
    let may_be_stale = match dockerfile {
        Some(text) => mounts(text).iter().any(|mount| may_miss_change(mount, is_old, context)),
        None => is_old,
    };
    if !may_be_stale {
        return None;
    }
    say!("note: building without the layer cache, because this buildah can miss changes to mounted files");
    Some("--no-cache".to_owned())
}

fn major_and_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.trim().split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Returns the value of each `--mount`. A false match, such as one in a script, only costs the cache.
fn mounts(dockerfile: &[u8]) -> Vec<String> {
    let mut joined = String::new();
    for line in String::from_utf8_lossy(dockerfile).lines().map(str::trim_end) {
        if line.is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        // `# escape=` can make the backtick continue a line.
        match line.strip_suffix(['\\', '`']) {
            Some(continued) => joined.push_str(continued),
            None => joined.extend([line, "\n"]),
        }
    }
    let values = joined.split("--mount=").skip(1).filter_map(|rest| rest.split_whitespace().next());
    values.map(|value| value.replace(['"', '\''], "")).collect()
}

fn may_miss_change(mount: &str, is_old: bool, context: &Path) -> bool {
    let value = |key: &str| mount.rsplit(',').find_map(|option| option.strip_prefix(key));
    let has_from = value("from=").is_some();
    match value("type=").unwrap_or("bind") {
        "cache" | "secret" | "ssh" | "tmpfs" => has_from,
        "bind" if is_old => true,
        "bind" if has_from => false,
        "bind" => {
            // Buildah hashes a link instead of its target, and a variable may name a link.
            let source = value("source=").or(value("src=")).unwrap_or(".");
            source.contains('$') || context.join(source.trim_matches('/')).is_symlink()
        }
        // Buildah hashes nothing if the type comes from a variable.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uses_cache(version: &str, dockerfile: &str) -> bool {
        option(version, Some(dockerfile.as_bytes()), Path::new("no-such-context")).is_none()
    }

    #[test]
    fn a_bind_mount_has_a_cache_only_with_a_fixed_buildah() {
        for step in [
            "RUN --mount=target=/src make",
            "run --mount=type=bind,from=make,target=/in make",
            "RUN --mount=type=cache,target=/a \\\n  # the code\n  --mount=\"type=bind,target=/b\" make",
            "RUN --mount=\\\r\n\r\ntarget=/src make",
        ] {
            for version in ["1.43.0 (image-spec 1.1.1)", "1.44.1", "1.9.0", ""] {
                assert!(!uses_cache(version, step), "{version}: {step}");
            }
            for version in ["1.45.0", " 1.46.1\n", "2.0.0-dev"] {
                assert!(uses_cache(version, step), "{version}: {step}");
            }
        }
    }

    #[test]
    fn mounts_without_code_keep_the_cache() {
        for step in [
            "COPY . .\n# RUN --mount=target=/src make",
            "RUN --mount=target=/a,\\\ntype=cache --mount='type=secret,id=b' --mount=type=ssh make",
        ] {
            assert!(uses_cache("1.43.0", step), "{step}");
        }
    }

    #[test]
    fn some_mounts_have_no_cache_with_any_buildah() {
        for mount in ["type=$KIND,target=/a", "type=cache,\\\nfrom=make,target=/a", "src=$FOLDER,target=/a"] {
            assert!(!uses_cache("1.46.1", &format!("RUN --mount={mount} make")), "{mount}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_mounted_link_has_no_cache() -> std::io::Result<()> {
        let context = tempfile::tempdir()?;
        std::os::unix::fs::symlink("code", context.path().join("link"))?;
        assert!(
            option("1.46.1", Some(b"RUN --mount=source=/link/,target=/a make"), context.path()).is_some()
        );
        Ok(())
    }
}
