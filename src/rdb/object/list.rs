//! Lists: elements, a ziplist, or nodes of ziplists or listpacks.
//!
//! *Does not know:* how long a node may be here; the list makes its own nodes.
//! *Counterpart in C Redis:* the list branches of `rdbLoadObject`.

use std::io::Read;

use super::{Form, packed_text, texts};
use crate::ds::element::encoded_len;
use crate::ds::pack::Pack;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::{kind, node};
use crate::rdb::source::{Result, Source};
use crate::value::list::End;
use crate::value::{Limits, List};

const VALUE: &str = "List";
/// Elements reach the list so many bytes at a time. A longer one is not copied on its way.
const GATHERED_BYTES: usize = 4000;

pub(super) fn decode<R: Read>(source: &mut Source<R>, code: u8, limits: &Limits) -> Result<List> {
    let mut list = List::new();
    match code {
        kind::LIST => {
            let count = source.count()?;
            texts(source, count, VALUE, |element| {
                list.push(End::Right, element, limits);
                Ok(())
            })?;
        }
        kind::LIST_ZIPLIST => packed_node(source, Form::Ziplist(VALUE), &mut list, limits)?,
        kind::LIST_QUICKLIST => {
            for _ in 0..source.count()? {
                packed_node(source, Form::Ziplist(VALUE), &mut list, limits)?;
            }
        }
        _ => {
            for _ in 0..source.count()? {
                match source.length()? {
                    node::PLAIN => plain_node(source, &mut list, limits)?,
                    node::PACKED => packed_node(source, Form::Listpack(VALUE), &mut list, limits)?,
                    other => return source.fail(Kind::BadNodeForm(other)),
                }
            }
        }
    }
    Ok(list)
}

fn packed_node<R: Read>(source: &mut Source<R>, form: Form, list: &mut List, limits: &Limits) -> Result<()> {
    let mut gathered = Pack::with_capacity(GATHERED_BYTES);
    packed_text(source, form, |element| {
        let element = element.canonical();
        if gathered.as_ref().byte_len() + encoded_len(element) <= GATHERED_BYTES {
            gathered.push_elem(element);
        } else {
            list.append(gathered.as_ref(), limits);
            list.push_elem(End::Right, element, limits);
            gathered.clear();
        }
        Ok(())
    })?;
    list.append(gathered.as_ref(), limits);
    Ok(())
}

fn plain_node<R: Read>(source: &mut Source<R>, list: &mut List, limits: &Limits) -> Result<()> {
    texts(source, 1, VALUE, |element| {
        if element.is_empty() {
            return Err("an empty node");
        }
        list.push(End::Right, element, limits);
        Ok(())
    })
}
