//! Tells the sentinels where the data of a stopping master ends, so that they promote no replica that lacks some of it.
//!
//! Counterpart in C Redis: none.

use redstart_coordination::sentinel::{FinalOffset, HELLO_CHANNEL};

use crate::Server;

impl Server {
    /// Announces the offset after the last write. Returns false if this server is not a master.
    pub(crate) fn announce_final_offset(&mut self) -> bool {
        let is_master = !self.replication.is_replica() && self.sentinel.is_none();
        if is_master {
            let backlog = &self.replication.backlog;
            // Without a backlog no replica has synced and writes are not counted, but 0 would be a withdrawal.
            let has_unreplicated_keys = !backlog.is_active() && self.ks.total_keys() > 0;
            self.send_final_offset(backlog.offset_before_messages().max(u64::from(has_unreplicated_keys)));
        }
        is_master
    }

    /// Withdraws the announcement, because this master keeps running or has failed to save its data.
    pub(crate) fn withdraw_final_offset(&mut self) {
        self.send_final_offset(0);
        self.withdraw_final_offset_from_cluster();
    }

    fn send_final_offset(&mut self, offset: u64) {
        let ids = &self.replication.ids;
        let text = FinalOffset { replids: [ids.id, ids.second_id()], offset }.to_string();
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
