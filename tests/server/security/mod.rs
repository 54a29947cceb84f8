//! Users, permissions and TLS.

mod acl;
pub mod tls;
mod tls_setups;
