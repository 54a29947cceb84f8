//! Tells the sentinels where the data of a stopping master ends, so that they promote no replica that lacks some of it.
//!
//! Counterpart in C Redis: none.

use redstart_base::ids::RunId;
use redstart_coordination::sentinel::{FinalOffset, HELLO_CHANNEL};
use redstart_os::sys::clock;

use crate::Server;

impl Server {
    /// Announces the offset after the last write. Returns false if this server is not a master.
    pub(crate) fn announce_final_offset(&mut self) -> bool {
        let is_master = !self.replication.is_replica() && self.sentinel.is_none();
        if is_master {
            let last_write = self.replication.backlog.offset_before_messages();
            let (equal_id, offset) = self.replication.ids.final_position(last_write);
            // Keys from the files have no offset. A master that has neither keys nor writes has nothing to protect.
            self.send_final_offset(equal_id, (offset > 0 || self.ks.total_keys() > 0).then_some(offset));
        }
        is_master
    }

    /// Withdraws the announcement, because this master keeps running or has failed to save its data.
    pub(crate) fn withdraw_final_offset(&mut self) {
        self.send_final_offset(None, None);
        self.withdraw_final_offset_from_cluster();
    }

    fn send_final_offset(&mut self, equal_id: Option<RunId>, offset: Option<u64>) {
        let ids = &self.replication.ids;
        let replids = [ids.id, equal_id.unwrap_or(ids.second_id())];
        let text = FinalOffset { replids, stamp: clock::wall_us(), offset }.to_string();
        let receivers = self.pubsub.receivers(HELLO_CHANNEL);
        for (client_ref, _) in receivers.into_iter().filter(|(_, pattern)| pattern.is_none()) {
            self.push_message(client_ref, |out| {
                out.push(3);
                out.bulk(b"message");
                out.bulk(HELLO_CHANNEL);
                out.status(&text);
            });
            // The final save blocks the event loop, perhaps for longer than the sentinels wait.
            if self.clients.find(client_ref).is_some() {
                self.write_client(client_ref.index);
            }
        }
    }
}
