//! Changes that another program makes to nodes.conf while the node runs.
//!
//! A node rewrites nodes.conf more often than Redis does, because a change of voters takes a new epoch. That write
//! cannot wait, but it must not undo the setup of an administrator who enters slots in the file and then restarts the
//! node. Each write therefore keeps the unassigned slots that were added to this master's line. Epochs, votes, roles and
//! the owners of all other slots always come from the running node.
//!
//! Counterpart in C Redis: none.

use std::io::{ErrorKind, Write};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_coordination::cluster::{Cluster, SlotSet};
use redstart_os::sys::files;

use super::sync::begin_fsyncs;
use super::{ConfigFile, MODE};

/// Saves a copy of a nodes.conf that is about to be overwritten. Returns a sentence for the log that says where the
/// copy is.
pub(super) fn keep_copy(path: &Path, extension: &str, text: &[u8]) -> String {
    let copy = path.with_added_extension(extension);
    // Only the latest copy is kept.
    let _ = std::fs::remove_file(&copy);
    let written = files::create_new(&copy, MODE).and_then(|mut file| {
        file.write_all(text)?;
        Ok(begin_fsyncs(&copy, [Ok(file)]))
    });
    match written {
        Ok(_) => format!("A copy of the overwritten file is kept as {}.", copy.display()),
        Err(error) => format!("The file's old contents could not be kept as {}: {}.", copy.display(), reason(&error)),
    }
}

impl ConfigFile {
    /// Makes the next write store only the state of the running node, for CLUSTER SAVECONFIG and CLUSTER RESET.
    pub fn discard_manual_edit(&mut self, core: &Cluster) {
        self.read_manual_edit(core);
        self.added_slots = SlotSet::default();
    }

    /// Returns true, warns and keeps a copy if another program has changed nodes.conf. Comparing the bytes is cheap
    /// compared with writing the file, and unlike a timestamp check it ignores `touch`.
    pub(super) fn read_manual_edit(&mut self, core: &Cluster) -> bool {
        let found = match std::fs::read(&self.path) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(_) => return false,
        };
        if found == self.contents {
            return false;
        }
        let shown = self.path.display();
        match &found {
            Some(text) => log::warn!(
                "{shown} was edited while this node was running. The node reads it only at startup and is overwriting \
                 it now. {} Use CLUSTER commands such as ADDSLOTSRANGE instead, or stop the node before editing the file.",
                keep_copy(&self.path, "edited", text)
            ),
            None => log::warn!(
                "{shown} was removed while this node was running, and is written again. To make this a new node, use \
                 CLUSTER RESET HARD, or stop the node before removing the file."
            ),
        }
        let listed_in = |text: Option<&[u8]>| text.and_then(|text| core.own_slots_in(text)).unwrap_or_default();
        // A slot that the node has given up since the last write is still in the file, but was not added by the edit.
        let mut owned = listed_in(self.contents.as_deref());
        owned.subtract(&self.added_slots);
        self.added_slots = listed_in(found.as_deref());
        self.added_slots.subtract(&owned);
        self.contents = found;
        true
    }

    /// Forgets the added slots that this node could no longer take with CLUSTER ADDSLOTS.
    pub(super) fn drop_unavailable_slots(&mut self, core: &Cluster) {
        let is_master = core.nodes().me().is_master();
        let dropped: SlotSet =
            self.added_slots.iter().filter(|slot| !is_master || core.owners().of(*slot).is_some()).collect();
        if !dropped.is_empty() {
            let why = if is_master { "they already have an owner" } else { "this node is a replica" };
            log::warn!("Ignoring the slots {dropped} that were added to {}, because {why}.", self.path.display());
            self.added_slots.subtract(&dropped);
        }
    }
}
