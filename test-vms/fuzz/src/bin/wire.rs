//! Any input from the network is either a valid message or refused with an error.
#![no_main]

#[path = "../../../../gossip/fuzz/receive.rs"]
mod receive;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| receive::receive(bytes));
