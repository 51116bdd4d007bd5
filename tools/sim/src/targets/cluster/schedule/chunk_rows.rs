//! Compares each server's rows of chunks with a listing of all its blocks.

use super::Schedule;
use crate::Error;

const NAME: &str = "B14 the rows of chunks agree with the blocks";

impl Schedule {
    /// Holds at any moment, also while changes await a checkpoint.
    pub(super) fn check_chunk_rows(&mut self) -> Result<(), Error> {
        let violation = self.servers.running().into_iter().find_map(|(id, running)| {
            let wrong = |(group, _, _)| blockstore::wrong_chunk_rows(&*running.engine, group);
            Some(format!(
                "server {id}: {}",
                running.server.serving_groups().into_iter().find_map(wrong)?
            ))
        });
        self.judge(NAME, violation)
    }
}
