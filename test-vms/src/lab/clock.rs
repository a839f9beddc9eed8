//! Shifts the wall clock that covey's agent sees on a host. Lab hosts share this machine's kernel, whose clock must not
//! change, so the agent adds the number in a file that only root can create.

use std::process::Stdio;

use super::{Lab, Result, State, host::RunningHost};
use crate::error::output_of;

/// Replaces the file in one step, because the agent may read it at any moment.
const SCRIPT: &str = r#"file=/run/covey-clock-shift; echo "$1" > $file.new; mv $file.new $file"#;

impl Lab {
    /// Makes a host's wall clock wrong by `seconds`, also after a restart; 0 removes the fault. The host may be off.
    ///
    /// # Errors
    /// Fails if there is no such host.
    pub fn set_clock(&self, host: &str, seconds: i64) -> Result<()> {
        let (_lock, mut state) = self.lock_state()?;
        if self.host_state(&state, host)?.power {
            self.running_host(&state, host)?.shift_clock(seconds)?;
        }
        state.clock.remove(host);
        if seconds != 0 {
            state.clock.insert(host.to_owned(), seconds);
        }
        self.files.save(&state)
    }
}

impl RunningHost {
    /// Gives a host that has just booted the clock that it has in `state`.
    pub(super) fn apply_clock(&self, state: &State) -> Result<()> {
        state.clock.get(&self.name).map_or(Ok(()), |seconds| self.shift_clock(*seconds))
    }

    fn shift_clock(&self, seconds: i64) -> Result<()> {
        let mut shell = self.command("sh")?;
        shell.args(["-ec", SCRIPT, "sh", &seconds.to_string()]).stdin(Stdio::null());
        output_of(&mut shell).map(drop)
    }
}
