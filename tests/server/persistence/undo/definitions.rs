//! The search indexes that return with an undo, and the other writes that name no key.

use std::assert_matches;

use super::{Incident, assert_says, undo};
use crate::harness::Reply;

const SHOP: &str = "FT.CREATE items PREFIX 1 item: SCHEMA name TAG;FT.ALIASADD shop items;HSET item:1 name lamp;\
                    FT.CREATE users PREFIX 1 user: SCHEMA name TAG";

fn indexes(it: &Incident) -> Vec<String> {
    it.server.client().call(&["FT._LIST"]).list().iter().map(Reply::text).collect()
}

#[test]
fn undo_of_a_flush_restores_the_indexes_even_if_no_key_differs() {
    for options in ["", "--pattern item:*"] {
        let Some(it) = Incident::new(&[SHOP, "FLUSHALL", "HSET item:1 name lamp"]) else { return };
        assert_says(&undo(it.tick(), &format!("last-flush {options} --dry-run")), 0, r#"The index "items" returns."#);
        assert_says(&undo(it.tick(), &format!("last-flush {options}")), 1, "add --yes");
        assert!(indexes(&it).is_empty());
        assert_says(&undo(it.tick(), &format!("last-flush {options} --yes")), 0, "Restored the index");
        assert_eq!(it.server.client().call(&["FT.SEARCH", "shop", "@name:{lamp}"]).list()[0], Reply::Int(1));
        it.send_at(30, "FT.DROPINDEX users");
        assert_says(&undo(it.tick(), "last-flush --yes"), 0, "nothing to undo");
    }
}

#[test]
fn undo_restores_an_index_whose_drop_is_selected_or_follows_the_deletion_of_its_documents() {
    for (at_10, at_11, options, expected) in [
        ("FT.DROPINDEX items", "PING", "", &["items", "users"][..]),
        ("FT.DROPINDEX items", "PING", "--command FT._DROPINDEXIFX", &["items", "users"]),
        ("FT.DROPINDEX items DD;FT.DROPINDEX users", "PING", "--command DEL --pattern item:*", &["items"]),
        ("DEL item:1", "FT.DROPINDEX items", "--command DEL", &["items", "users"]),
    ] {
        let Some(it) = Incident::new(&[SHOP, at_10]) else { return };
        it.send_at(11, at_11);
        assert_says(&it.undo(10, 11, &format!("{options} --yes")), 0, r#"Restored the index "items""#);
        assert_eq!(indexes(&it), expected);
        assert_eq!(it.server.client().call(&["FT.SEARCH", "shop", "@name:{lamp}"]).list()[0], Reply::Int(1));
    }
}

#[test]
fn undo_does_not_restore_an_index_that_was_dropped_long_after_its_documents() {
    let Some(it) = Incident::new(&[SHOP, "DEL item:1", "FT.DROPINDEX items"]) else { return };
    assert_says(&it.undo(10, 11, "--command FT.DROPINDEX"), 1, "with DD as DEL");
    assert_says(&it.undo(10, 11, "--yes"), 0, "Keys repaired: 1.");
    assert_eq!(indexes(&it), ["users"]);
}

#[test]
fn undo_fails_if_it_cannot_undo_a_selected_command_without_keys() {
    let Some(it) = Incident::new(&[SHOP, "SET a 1;FT.ALIASDEL shop"]) else { return };
    assert_says(&it.undo(10, 11, "--dry-run"), 1, "names no key, so it is not undone");
    for options in ["--command SET", "--pattern a"] {
        assert_says(&it.undo(10, 11, &format!("{options} --dry-run")), 0, "Keys that go:     1");
    }
}

#[test]
fn undo_restores_the_alias_of_an_index_that_the_application_has_created_again() {
    let Some(it) = Incident::new(&[SHOP, "FLUSHALL", "FT.CREATE items PREFIX 1 item: SCHEMA name TAG"]) else { return };
    assert_says(&undo(it.tick(), "last-flush --yes"), 0, r#"Restored the alias "shop""#);
    assert_eq!(it.server.client().call(&["FT.SEARCH", "shop", "@name:{lamp}"]).list()[0], Reply::Int(1));
}

#[test]
fn undo_does_not_restore_an_alias_that_a_client_has_deleted_since() {
    let Some(it) = Incident::new(&[SHOP, "FLUSHALL", SHOP, "FT.ALIASDEL shop"]) else { return };
    assert_says(&undo(it.tick(), "last-flush --yes"), 0, "nothing to undo");
    assert_matches!(it.server.client().call(&["FT.INFO", "shop"]), Reply::Error(_));
}
