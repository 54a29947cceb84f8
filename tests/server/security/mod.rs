//! Users, permissions, TLS and the guards against hostile input.

mod acl;
mod arguments;
mod guards;
mod limits;
mod process_list;
pub mod tls;
mod tls_setups;
mod tracking;
