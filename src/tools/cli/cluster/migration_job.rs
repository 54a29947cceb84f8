//! One job of atomic slot migration, as CLUSTER GETSLOTMIGRATIONS reports it.

use redstart_base::slots::SlotSet;

use crate::cli::reply::Reply;

pub const LIST_JOBS: [&[u8]; 2] = [b"CLUSTER", b"GETSLOTMIGRATIONS"];

pub struct Job {
    pub name: String,
    pub is_export: bool,
    pub slots: SlotSet,
    pub state: String,
    pub message: String,
}

impl Job {
    /// Parses the reply to `LIST_JOBS`, in RESP2 or RESP3.
    pub fn list(reply: &Reply) -> Vec<Job> {
        reply.elements().iter().map(Job::parse).collect()
    }

    fn parse(reply: &Reply) -> Job {
        let field = |name: &str| {
            let mut pairs = reply.elements().as_chunks::<2>().0.iter();
            let pair = pairs.find(|pair| pair[0].text() == Some(name.as_bytes()));
            pair.and_then(|pair| pair[1].text()).unwrap_or_default()
        };
        let text = |name: &str| String::from_utf8_lossy(field(name)).trim_end().to_owned();
        let ranges: Vec<&[u8]> = field("slot_ranges").split(|byte| *byte == b' ').collect();
        Job {
            name: text("name"),
            is_export: field("operation") == b"EXPORT",
            slots: SlotSet::parse(&ranges).unwrap_or_default(),
            state: text("state"),
            message: text("message"),
        }
    }

    pub fn is_running(&self) -> bool {
        !matches!(self.state.as_str(), "success" | "failed" | "cancelled")
    }

    /// Returns true if the source has paused writes so that the target can take over.
    pub fn is_handing_over(&self) -> bool {
        self.state.starts_with("failover-")
    }

    pub fn overlaps(&self, slots: &SlotSet) -> bool {
        self.slots.iter().any(|slot| slots.has(slot))
    }
}
