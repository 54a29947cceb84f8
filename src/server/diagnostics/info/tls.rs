//! INFO tls: certificate details, with the field names of Valkey 9.1.

use super::InfoWriter;
use crate::Server;

pub fn write(srv: &Server, out: &mut InfoWriter) {
    for (kind, certificate) in &srv.tls.certificates {
        out.line(format_args!("tls_{kind}_cert_serial"), &certificate.serial);
        out.line(format_args!("tls_{kind}_cert_expires_in_seconds"), certificate.expires_in());
    }
}
