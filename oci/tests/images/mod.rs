//! Tests of images, from the file to the mounted root file system.
#![allow(unreachable_pub)]

mod binary;
mod charges;
mod corpus;
mod hostile;
mod idmap;
mod incoming;
mod loading;
mod store;
mod support;
mod unpacking;
mod writeback;
