//! The fuzz target `mirror`.

use mirror_core::{
    Action, Disk, DiskError, FlushId, LinkId, Primary, Secondary, Stored, TICK_MS, VerificationMode,
};
use model::{
    ids::NodeId,
    mirror::{Pair, Progress},
};

use crate::{
    files,
    frames::Inbox,
    orders::{self, Call, End},
};

const LINK: LinkId = LinkId(1);
const SECONDARY: NodeId = NodeId(2);
const INITIAL_BYTES: usize = 1000;
const MAX_BYTES: u64 = 64 << 10;

/// For the fuzzer. Reads the input as each direction of the connection and of the control socket, and as the files
/// of a copy.
pub fn fuzz(input: &[u8]) {
    let stored = serde_json::from_slice(input).unwrap_or(Stored { consistent: true, ..Stored::default() });
    receive_requests(input, stored);
    receive_responses(input, stored);
    // Any result is acceptable here, as long as nothing panics.
    let _ = serde_json::from_slice::<Option<End>>(input);
    let _ = files::read_line::<Call>(input);
    let _ = files::read_line::<orders::Response>(input);
}

fn receive_requests(input: &[u8], stored: Stored) {
    let mut secondary = Secondary::new(Memory::new(), stored);
    let mut inbox = Inbox::new(input);
    while let Ok(request) = inbox.request() {
        let epoch = secondary.stored().epoch;
        // After a rejection, a primary could connect again.
        let _ = secondary.receive(LINK, request);
        assert!(secondary.stored().epoch >= epoch, "PROTOCOL mirror-fencing");
    }
}

/// The primary writes and flushes after each response, so that it always waits for further ones.
fn receive_responses(input: &[u8], stored: Stored) {
    let pair = Pair { secondary: Some(SECONDARY), ..Pair::new(NodeId(1)) };
    let Ok(mut primary) = Primary::start(Memory::new(), stored, pair) else { return };
    let mut inbox = Inbox::new(input);
    let mut step = 0;
    while let Ok(response) = inbox.response() {
        step += 1;
        let link = primary.link().unwrap_or(LinkId(step));
        if primary.link().is_none() {
            primary.connected(link, SECONDARY);
        }
        primary.receive(link, response);
        if primary.has_room() && primary.write(0, &[2; 64]).is_err() {
            return;
        }
        primary.flush(FlushId(step));
        primary.tick(step * TICK_MS);
        if let Some(pair) = primary.request().and_then(|it| primary.pair().changed(it.revision, it.change)) {
            primary.observe(pair);
            primary.verify(VerificationMode::Repair);
        }
        while let Some(action) = primary.next_action() {
            if action == Action::Sync {
                primary.synced(Ok(()));
            }
        }
        assert!(primary.resync_percent().is_none_or(|percent| percent < 100));
    }
}

/// A disk image that panics at any access beyond its end.
struct Memory {
    data: Vec<u8>,
    progress: Option<Progress>,
}

impl Memory {
    fn new() -> Memory {
        Memory { data: vec![1; INITIAL_BYTES], progress: Some(Progress::default()) }
    }
}

impl Disk for Memory {
    const CHUNK_BYTES: u64 = 512;

    fn bytes(&self) -> u64 {
        self.data.len() as u64
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let data = &self.data[offset as usize..][..buffer.len()];
        buffer.copy_from_slice(data);
        Ok(())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.data[offset as usize..][..data.len()].copy_from_slice(data);
        Ok(())
    }

    fn is_hole(&mut self, _offset: u64, _length: u64) -> bool {
        false
    }

    fn resize(&mut self, bytes: u64) -> Result<(), DiskError> {
        if bytes > MAX_BYTES {
            return Err(DiskError("the disk is full".into()));
        }
        self.data.resize(bytes as usize, 0);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        Ok(())
    }

    fn store(&mut self, _: &Stored) -> Result<(), DiskError> {
        Ok(())
    }

    fn progress(&self) -> Option<Progress> {
        self.progress
    }

    fn mark(&mut self, progress: Option<Progress>) -> Result<(), DiskError> {
        self.progress = progress;
        Ok(())
    }

    /// The fuzzer could never match a real hash.
    fn hash(data: &[u8]) -> [u8; 32] {
        data.first_chunk().copied().unwrap_or([0; 32])
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    #[test]
    fn the_fuzz_corpus_is_read_without_a_panic() -> io::Result<()> {
        for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/mirror"))? {
            super::fuzz(&fs::read(entry?.path())?);
        }
        Ok(())
    }
}
