//! Decoding of lists: plain elements, a ziplist, or quicklist nodes of ziplists or listpacks.
//!
//! The list builds its own nodes, regardless of the node sizes in the file.
//!
//! Counterpart in C Redis: the list branches of `rdbLoadObject`.

use std::io::Read;

use super::{PackedEncoding, each_string, listpack, packed_elements};
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::{kind, node};
use crate::rdb::source::{Result, Source};
use crate::value::list::End;
use crate::value::{Limits, List};

const VALUE: &str = "List";

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<List> {
    let mut list = List::new();
    match code {
        kind::LIST => {
            let count = source.count()?;
            each_string(source, count, VALUE, |element| {
                list.push(End::Right, element, limits);
                Ok(())
            })?;
        }
        kind::LIST_ZIPLIST => ziplist_node(source, &mut list, limits)?,
        kind::LIST_QUICKLIST => {
            for _ in 0..source.count()? {
                ziplist_node(source, &mut list, limits)?;
            }
        }
        _ => {
            for _ in 0..source.count()? {
                match source.length()? {
                    node::PLAIN => plain_node(source, &mut list, limits)?,
                    node::PACKED => {
                        let pack = listpack(source, VALUE, |reader| reader.into_pack(|_, _| ()))?;
                        list.append(pack, limits);
                    }
                    other => return source.fail(Kind::BadNodeContainer(other)),
                }
            }
        }
    }
    Ok(list)
}

fn ziplist_node<R: Read>(source: &mut Source<R>, list: &mut List, limits: &Limits) -> Result<()> {
    packed_elements(source, PackedEncoding::Ziplist(VALUE), |element| {
        list.push_elem(End::Right, element.canonical(), limits);
        Ok(())
    })
}

fn plain_node<R: Read>(source: &mut Source<R>, list: &mut List, limits: &Limits) -> Result<()> {
    each_string(source, 1, VALUE, |element| {
        if element.is_empty() {
            return Err("an empty node");
        }
        list.push(End::Right, element, limits);
        Ok(())
    })
}
