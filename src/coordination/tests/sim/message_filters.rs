//! Selects the cluster bus messages that a scenario drops or delays.

use redstart_coordination::cluster::Message;
use redstart_coordination::cluster::wire::{Body, ReconfigMsg};

pub fn any(_: &Message) -> bool {
    true
}

pub fn pong(message: &Message) -> bool {
    matches!(message.body, Body::Pong(_))
}

pub fn grant(message: &Message) -> bool {
    pong(message) && message.lease_header.is_some_and(|header| header.is_granted)
}

pub fn release(message: &Message) -> bool {
    message.lease_header.is_some_and(|header| header.is_released)
}

pub fn update(message: &Message) -> bool {
    matches!(message.body, Body::Update { .. })
}

pub fn accept(message: &Message) -> bool {
    matches!(message.body, Body::Voters(ReconfigMsg::Accept(..)))
}

pub fn promise(message: &Message) -> bool {
    matches!(message.body, Body::Voters(ReconfigMsg::Promise(_)))
}

pub fn accepted(message: &Message) -> bool {
    matches!(message.body, Body::Voters(ReconfigMsg::Accepted(_)))
}

pub fn commit(message: &Message) -> bool {
    matches!(&message.body, Body::Voters(ReconfigMsg::Accept(config, _)) if config.version.is_committed)
}
