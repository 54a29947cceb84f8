//! Pub/Sub subscription state of the interactive prompt, where commands can be typed while subscribed.
//!
//! Distinguishes Pub/Sub messages from command replies and counts the subscriptions.
//!
//! Counterpart in C Redis: `isPubsubPush`, `handlePubSubMode` (7.2).

use super::reply::Reply;

#[derive(Default)]
pub struct Subscriptions {
    /// The number of channel and pattern subscriptions. Shard channels are counted separately in `sharded`, as on the
    /// server.
    plain: i64,
    sharded: i64,
    /// Whether messages arrive as RESP3 pushes. If so, arrays are always command replies.
    pub uses_push: bool,
}

/// A Pub/Sub event received on the connection.
#[derive(Debug, PartialEq, Eq)]
pub enum PubsubEvent {
    Message,
    /// The confirmation of the subscribe or unsubscribe command with this name.
    Confirmation(Vec<u8>),
}

impl PubsubEvent {
    pub fn confirms(&self, command: &[u8]) -> bool {
        matches!(self, PubsubEvent::Confirmation(name) if name.eq_ignore_ascii_case(command))
    }
}

impl Subscriptions {
    pub fn is_subscribed(&self) -> bool {
        self.plain + self.sharded > 0
    }

    /// Classifies `reply` and updates the counts. Returns `None` if it is an ordinary command reply.
    /// `expects_confirmation` is true while a subscribe or unsubscribe command is pending.
    pub fn classify(&mut self, reply: &Reply, expects_confirmation: bool) -> Option<PubsubEvent> {
        let is_pushed = matches!(reply, Reply::Push(_));
        if !expects_confirmation && (!self.is_subscribed() || self.uses_push && !is_pushed) {
            return None;
        }
        let [kind, .., last] = reply.elements() else { return None };
        let kind = kind.text()?;
        let count = match kind {
            b"message" | b"pmessage" | b"smessage" => return Some(PubsubEvent::Message),
            b"subscribe" | b"unsubscribe" | b"psubscribe" | b"punsubscribe" => &mut self.plain,
            b"ssubscribe" | b"sunsubscribe" => &mut self.sharded,
            _ => return None,
        };
        *count = last.int()?;
        self.uses_push = is_pushed;
        Some(PubsubEvent::Confirmation(kind.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pubsub_messages_are_distinguished_from_replies() {
        let list = |words: &[&str], last| {
            let texts = words.iter().map(|word| Reply::Bulk(word.as_bytes().to_vec()));
            texts.chain([last]).collect::<Vec<Reply>>()
        };
        let message = list(&["message", "a"], Reply::Bulk(b"x".to_vec()));
        let confirmed = |name: &str| Some(PubsubEvent::Confirmation(name.as_bytes().to_vec()));
        let mut channels = Subscriptions::default();
        assert_eq!(channels.classify(&Reply::Array(message.clone()), false), None);
        let reply = Reply::Array(list(&["subscribe", "a"], Reply::Int(1)));
        assert_eq!((channels.classify(&reply, true), channels.is_subscribed()), (confirmed("subscribe"), true));
        assert_eq!(channels.classify(&Reply::Array(message.clone()), false), Some(PubsubEvent::Message));
        assert_eq!(channels.classify(&Reply::Array(list(&["pong"], Reply::Bulk(Vec::new()))), false), None);
        let reply = Reply::Push(list(&["ssubscribe", "b"], Reply::Int(1)));
        assert_eq!(channels.classify(&reply, true), confirmed("ssubscribe"));
        assert_eq!(channels.classify(&Reply::Array(message.clone()), false), None);
        assert_eq!(channels.classify(&Reply::Push(message), false), Some(PubsubEvent::Message));
        for name in ["unsubscribe", "sunsubscribe"] {
            assert!(channels.is_subscribed());
            channels.classify(&Reply::Push(list(&[name, "a"], Reply::Int(0))), true);
        }
        assert!(!channels.is_subscribed());
    }
}
