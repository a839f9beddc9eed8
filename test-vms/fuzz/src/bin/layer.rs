//! For any input, the layer reader must end with its entries or an error.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let limits = oci_image::layers::Limits {
        bytes: 1 << 20,
        entries: 1000,
        path: 4095,
        xattrs: 4096,
        reservation: None,
        cancellation: oci_image::cancellation::Cancellation::NEVER,
    };
    let _ = oci_image::layers::read_all_entries(bytes, &limits);
});
