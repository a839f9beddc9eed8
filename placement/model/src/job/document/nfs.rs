//! Parses a volume that is an NFS share (docs/volumes.md).

use crate::job::{
    container::NfsShare,
    field::{DocumentError, Field, Table},
};

const MAX_OPTIONS_BYTES: usize = 512;
/// The options without a value that reach the kernel. Neither list has an option that names another machine, because
/// that would bypass the owner's right.
const FLAGS: &str = "ac acl async cto fsc hard lock noac noacl nocto noexec nofsc nolock nordirplus noresvport \
    nosharecache rdirplus resvport sharecache soft softerr softreval sync tcp";
/// The options with a value that reach the kernel.
const SETTINGS: &str = "acdirmax acdirmin acregmax acregmin actimeo local_lock lookupcache minorversion mountport \
    mountproto mountvers namlen nconnect nfsvers port proto retrans rsize sec timeo vers wsize";
/// Common options that always apply, mean nothing to NFS, or only control mount(8).
const WITHOUT_EFFECT: &str =
    "_netdev auto bg defaults exec fg intr noatime nodev nodiratime nofail nointr nosuid relatime retry rw";

/// Parses the field `nfs` and the other keys of its volume.
pub(super) fn share(f: &Field<'_>, volume: &Table<'_>) -> Result<NfsShare, DocumentError> {
    let text = f.text("a string")?;
    let Some(mut share) = NfsShare::parse(text) else {
        let hint = "for example nas.example.org:/export/media, without `..` and in at most 255 bytes";
        return Err(f.hinted(format_args!("must be SERVER:/PATH, not `{text}`"), hint));
    };
    volume.read("options", &mut share.options, options)?;
    volume.read("many_writers", &mut share.many_writers, Field::flag)?;
    Ok(share)
}

fn options(f: &Field<'_>) -> Result<Vec<String>, DocumentError> {
    let text = f.text("mount options such as \"vers=4.1,soft\"")?;
    if text.len() > MAX_OPTIONS_BYTES {
        return Err(f.error(format_args!("is longer than {MAX_OPTIONS_BYTES} bytes"), None));
    }
    let mut out = Vec::new();
    for option in text.split(',').map(str::trim).filter(|option| !option.is_empty()) {
        if is_listed(WITHOUT_EFFECT, option.split('=').next().unwrap_or(option)) {
            continue;
        }
        if !is_allowed(option) {
            let hint = match option {
                "ro" => "set read_only = true".to_string(),
                "udp" | "proto=udp" => "covey mounts shares over TCP".to_string(),
                _ => format!("the options are: {FLAGS}; and with a value: {SETTINGS}"),
            };
            return Err(f.hinted(format_args!("cannot have the option `{option}`"), hint));
        }
        out.push(option.to_string());
    }
    Ok(out)
}

fn is_allowed(option: &str) -> bool {
    match option.split_once('=') {
        None => is_listed(FLAGS, option),
        Some(("port", value)) => value.parse::<u16>().is_ok(),
        Some(("proto", value)) => matches!(value, "tcp" | "tcp6"),
        Some((name, value)) => {
            let is_plain = value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'.');
            is_listed(SETTINGS, name) && is_plain && !value.is_empty()
        }
    }
}

fn is_listed(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|known| known == name)
}
