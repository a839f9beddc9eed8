//! Malicious layers that must be refused, each with its error message. A sentinel beside the layer's directory shows
//! that nothing outside was changed.

use std::{
    fs,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
};

use oci_image::layers::Limits;
use tar::EntryType::{self, Block, Char, Fifo, GNULongLink, GNULongName, GNUSparse, Link, Regular, XHeader};

use crate::images::support::{Tar, gzip, unpack, zstd};

fn sized(kind: EntryType, path: &str, size: u64) -> tar::Header {
    let mut header = Tar::header(kind, path);
    header.set_size(size);
    header
}

/// The archive, and the expected message.
type Case = (Tar, &'static str);

fn cases() -> Vec<Case> {
    [paths(), links(), special_entries(), sizes_and_headers()].into_iter().flatten().collect()
}

fn paths() -> Vec<Case> {
    let t = Tar::default;
    let deep = "d/".repeat(2048) + "f";
    vec![
        (
            t().file("../out", "x"),
            r#", entry "../out": the path contains `..`, which could escape the layer"#,
        ),
        (
            t().file("a/../../out", "x"),
            r#", entry "a/../../out": the path contains `..`, which could escape the layer"#,
        ),
        (t().dir("a/.."), r#", entry "a/..": the path contains `..`, which could escape the layer"#),
        (
            t().pax(&[("path", b"/../out")]).file("a", "x"),
            r#", entry "/../out": the path contains `..`, which could escape the layer"#,
        ),
        (
            t().long(GNULongName, b"../out").file("a", "x"),
            r#", entry "../out": the path contains `..`, which could escape the layer"#,
        ),
        (t().pax(&[("path", b"a\0b")]).file("a", "x"), r#", entry "a\0b": the path contains a NUL byte"#),
        (t().file("", "x"), r#", entry "": the path is empty"#),
        (
            t().file(".", "x"),
            r#", entry ".": the layer's root would become something other than a directory"#,
        ),
        (
            t().symlink("./", "/"),
            r#", entry "./": the layer's root would become something other than a directory"#,
        ),
        (
            t().long(GNULongName, deep.as_bytes()).file("a", ""),
            r#", entry "././@LongLink": the path is longer than 4095 bytes"#,
        ),
    ]
}

fn links() -> Vec<Case> {
    let t = Tar::default;
    vec![
        // Through symbolic links, to any target, in any order of entries.
        (
            t().symlink("l", "/").file("l/out", "x"),
            r#", entry "l/out": the path passes through the symbolic link "l""#,
        ),
        (
            t().symlink("l", "..").file("l/out", "x"),
            r#", entry "l/out": the path passes through the symbolic link "l""#,
        ),
        (
            t().dir("d").symlink("l", "d").file("l/f", "x"),
            r#", entry "l/f": the path passes through the symbolic link "l""#,
        ),
        (
            t().file("d/f", "x").symlink("d", "..").file("d/out", "x"),
            r#", entry "d/out": the path passes through the symbolic link "d""#,
        ),
        (
            t().dir("a/b").symlink("a/b/c", "../../..").file("a/b/c/d/out", "x"),
            r#", entry "a/b/c/d/out": the path passes through the symbolic link "a/b/c""#,
        ),
        (
            t().symlink("l", "..").file("l/.wh.sentinel", ""),
            r#", entry "l/.wh.sentinel": the path passes through the symbolic link "l""#,
        ),
        (
            t().symlink("l", "..").file("l/.wh..wh..opq", ""),
            r#", entry "l/.wh..wh..opq": the path passes through the symbolic link "l""#,
        ),
        (
            t().symlink("l", "..").hard_link("f", "l/sentinel"),
            r#", entry "f": hard link to "l/sentinel": the path passes through the symbolic link "l""#,
        ),
        (
            t().file("f", "x").symlink("l", "..").hard_link("l/out", "f"),
            r#", entry "l/out": the path passes through the symbolic link "l""#,
        ),
        (
            t().file("f", "x").file("f/out", "x"),
            r#", entry "f/out": the path passes through "f", which is not a directory"#,
        ),
        (
            t().hard_link("f", "../sentinel"),
            r#", entry "f": hard link to "../sentinel": the path contains `..`, which could escape the layer"#,
        ),
        (
            t().hard_link("f", "/etc/passwd"),
            r#", entry "f": hard link to "/etc/passwd", which is not an earlier entry of this layer"#,
        ),
        (
            t().hard_link("f", "missing"),
            r#", entry "f": hard link to "missing", which is not an earlier entry of this layer"#,
        ),
        (
            t().hard_link("f", "f"),
            r#", entry "f": hard link to "f", which is not an earlier entry of this layer"#,
        ),
        (t().dir("d").hard_link("f", "d"), r#", entry "f": hard link to "d", which is a directory"#),
        (t().hard_link("f", "."), r#", entry "f": hard link to ".", which is a directory"#),
        (
            t().file(".wh.f", "").hard_link("g", "f"),
            r#", entry "g": hard link to "f", which is not an earlier entry of this layer"#,
        ),
        (
            t().long(GNULongLink, b"../sentinel").hard_link("f", "a"),
            r#", entry "f": hard link to "../sentinel": the path contains `..`, which could escape the layer"#,
        ),
        (
            t().symlink("l", ""),
            r#", entry "l": the symbolic link's target is empty or longer than 4095 bytes"#,
        ),
    ]
}

fn special_entries() -> Vec<Case> {
    let t = Tar::default;
    vec![
        (t().file(".wh..", ""), r#", entry ".wh..": whiteout of ".", which is not a valid name"#),
        (t().file("a/.wh...", ""), r#", entry "a/.wh...": whiteout of "..", which is not a valid name"#),
        (t().file(".wh.", ""), r#", entry ".wh.": whiteout of "", which is not a valid name"#),
        (
            t().pax(&[("uid", b"4294967295")]).file("f", ""),
            r#", entry "f": the owner 4294967295 is not a valid user or group id"#,
        ),
        (
            t().entry(sized(GNUSparse, "f", 0), b""),
            r#", entry "f": sparse entries are not supported: pack the layer without `--sparse`"#,
        ),
        (
            t().pax(&[("GNU.sparse.major", b"1")]).file("f", ""),
            r#", entry "PaxHeaders/x": sparse entries are not supported: pack the layer without `--sparse`"#,
        ),
        (
            t().entry(Tar::header(EntryType::new(b'V'), "f"), b""),
            r#", entry "f": unsupported tar entry type 'V'"#,
        ),
    ]
}

fn sizes_and_headers() -> Vec<Case> {
    let t = Tar::default;
    vec![
        // Lengths without data.
        (
            t().entry(sized(GNULongName, "f", 1 << 40), b""),
            r#", entry "f": the path is longer than 4095 bytes"#,
        ),
        (
            t().entry(sized(XHeader, "f", 1 << 40), b""),
            r#", entry "f": the extended attributes take more than 4096 bytes"#,
        ),
        (
            t().entry(sized(Regular, "f", 1 << 62), b""),
            r#", entry "f": the layer ends in the middle of an entry: the archive is truncated"#,
        ),
        (
            t().entry(sized(Regular, "f", 4096), b""),
            r#", entry "f": the layer ends in the middle of an entry: the archive is truncated"#,
        ),
        (t().file("f", vec![0; 1 << 20]), r#", entry "f": more than 1048576 bytes once decompressed"#),
        ((0..99).fold(t(), |tar, n| tar.file(&n.to_string(), "")), r#", entry "50": more than 50 entries"#),
        (
            t().pax(&[("SCHILY.xattr.user.a", &[7; 4095])]).file("f", ""),
            r#", entry "PaxHeaders/x": the extended attributes take more than 4096 bytes"#,
        ),
        (
            (0..2).fold(t(), |tar, _| tar.pax(&[("SCHILY.xattr.user.a", &[7; 3000])])).file("f", ""),
            r#", entry "PaxHeaders/x": the extended attributes take more than 4096 bytes"#,
        ),
        (
            (0..5).fold(t(), |tar, _| tar.pax(&[("SCHILY.xattr.", &b""[..]); 1000])).file("f", ""),
            r#", entry "PaxHeaders/x": the extended attributes take more than 4096 bytes"#,
        ),
        (t().pax(&[("path", b"")]).file("f", ""), r#", entry "": the path is empty"#),
        (
            t().entry(sized(XHeader, "f", 10), b"99 path=a\n"),
            r#", entry "f": malformed tar: a PAX record is malformed"#,
        ),
        (
            t().entry(sized(XHeader, "f", 10), b"-1 path=a\n"),
            r#", entry "f": malformed tar: a PAX record is malformed"#,
        ),
        (
            t().entry(sized(XHeader, "f", 9), b"9 size=x\n"),
            r#", entry "f": malformed tar: a PAX size or owner is not a number"#,
        ),
        (
            Tar([&[0; 512][..], &[1; 512]].concat()),
            ": malformed tar: unexpected data after the end of the archive",
        ),
        (Tar(vec![b'x'; 1024]), ": malformed tar: a header's checksum is not a number"),
        (
            t().special(Fifo, "p", 0, 0).link(Link, "q/r", "p/x"),
            r#", entry "q/r": hard link to "p/x": the path passes through "p", which is not a directory"#,
        ),
    ]
}

#[testing::needs(root)]
#[test]
fn errors_name_layer_and_entry() {
    let limits = Limits { bytes: 1 << 20, entries: 50, xattrs: 4096, ..Limits::default() };
    let mut wrong = Vec::new();
    for (tar, expected) in cases() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("sentinel"), "untouched").unwrap();
        let archive = tar.bytes();
        let error = unpack(dir.path(), &archive, &[], &limits).unwrap_err().to_string();
        let layer = format!("layer {}", oci_image::digest::Digest::of(&archive));
        let (named, said) = error.split_at(layer.len());
        if (named, said) != (&layer, expected) {
            wrong.push(format!("expected …{expected}\n     got …{said}"));
        }
        // The blob, the layer's directory and the unchanged sentinel.
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3, "{expected}");
        assert_eq!(fs::read_to_string(dir.path().join("sentinel")).unwrap(), "untouched", "{expected}");
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[testing::needs(root)]
#[test]
fn decompression_bombs_stop_at_the_limit() {
    let limits = Limits { bytes: 1 << 20, ..Limits::default() };
    let archive = Tar::default().file("f", vec![0; 8 << 20]).bytes();
    for bomb in [gzip(&archive), zstd(&archive)] {
        assert!(bomb.len() < archive.len() / 50);
        let dir = tempfile::tempdir().unwrap();
        let error = unpack(dir.path(), &bomb, &[], &limits).unwrap_err().to_string();
        assert!(error.ends_with(r#"entry "f": more than 1048576 bytes once decompressed"#), "{error}");
        assert!(fs::metadata(dir.path().join("layer0/f")).unwrap().len() <= 1 << 20);
    }
    // The same bytes after the end of the archive.
    let dir = tempfile::tempdir().unwrap();
    let padded = zstd(&[Tar::default().bytes(), vec![0; 8 << 20]].concat());
    let error = unpack(dir.path(), &padded, &[], &limits).unwrap_err().to_string();
    assert!(error.ends_with("more than 1048576 bytes once decompressed"), "{error}");
}

#[testing::needs(root)]
#[test]
fn names_and_attributes_longer_than_the_filesystem_takes() {
    let refused = |tar: Tar| {
        let dir = tempfile::tempdir().unwrap();
        unpack(dir.path(), &tar.bytes(), &[], &Limits::default()).unwrap_err().to_string()
    };
    let name = "n".repeat(256);
    let error = refused(Tar::default().long(GNULongName, name.as_bytes()).file("a", ""));
    assert!(error.ends_with("nnn\"…: a name in the path is longer than 255 bytes"), "{error}");
    let error = refused(Tar::default().pax(&[("SCHILY.xattr.user.a", &[7; 70_000])]).file("f", ""));
    assert!(error.contains("entry \"f\": set the extended attribute \"user.a\" of 70000 bytes: "), "{error}");
}

#[testing::needs(root)]
#[test]
fn an_implied_directory_hides_a_link_of_the_layer_below() {
    let dir = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    let limits = Limits::default();
    let link = Tar::default().symlink("lib", outside.path().to_str().unwrap());
    let base = unpack(dir.path(), &link.bytes(), &[], &limits).unwrap();
    let layer = unpack(dir.path(), &Tar::default().file("lib/f", "x").bytes(), &[base], &limits).unwrap();
    assert!(layer.join("lib").symlink_metadata().unwrap().is_dir());
    assert_eq!(fs::read_to_string(layer.join("lib/f")).unwrap(), "x");
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[testing::needs(root)]
#[test]
fn absolute_paths_stay_in_the_layer() {
    let dir = tempfile::tempdir().unwrap();
    let outside = tempfile::tempdir().unwrap();
    let path = format!("{}/app", outside.path().display());
    let tar = Tar::default().dir("/nix").file(&path, "of the layer").hard_link("/nix/f", &path);
    let layer = unpack(dir.path(), &tar.bytes(), &[], &Limits::default()).unwrap();
    for name in [&path[1..], "nix/f"] {
        assert_eq!(fs::read_to_string(layer.join(name)).unwrap(), "of the layer");
    }
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[testing::needs(root)]
#[test]
fn devices_are_left_out_except_for_whiteouts() {
    let dir = tempfile::tempdir().unwrap();
    let tar = Tar::default().dir("dev").special(Char, "dev/mem", 1, 1).special(Block, "./dev/loop0", 7, 0);
    let tar = tar.special(Block, "disk", 8, 0).special(Char, "deleted", 0, 0);
    let layer = unpack(dir.path(), &tar.bytes(), &[], &Limits::default()).unwrap();
    assert_eq!(fs::read_dir(layer.join("dev")).unwrap().count(), 0);
    assert!(!layer.join("disk").exists());
    let whiteout = layer.join("deleted").metadata().unwrap();
    assert!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0);
}

#[testing::needs(root)]
#[test]
fn the_attributes_of_overlayfs_are_left_out() {
    let dir = tempfile::tempdir().unwrap();
    let attributes: [(&str, &[u8]); 4] = [
        ("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
        ("SCHILY.xattr.user.overlay.origin", b""),
        ("SCHILY.xattr.user.overlay.opaque", b"y"),
        ("SCHILY.xattr.user.kept", b"y"),
    ];
    let tar = Tar::default().pax(&attributes).dir("d");
    let layer = unpack(dir.path(), &tar.bytes(), &[], &Limits::default()).unwrap();
    let mut names = [0; 256];
    let length = rustix::fs::listxattr(layer.join("d"), &mut names).unwrap();
    assert_eq!(&names[..length], b"user.kept\0");
}
