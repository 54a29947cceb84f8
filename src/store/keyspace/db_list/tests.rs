//! Tests that the indexes of the databases agree with a scan, and that idle databases are not visited.

use redstart_base::rng::Rng;

use super::*;
use crate::call::{DbId, Effects};
use crate::keyspace::{Expire, Keyspace, NewValue, Removal};

const START: Millis = Millis(1_200_000_000);

fn idle_databases() -> Keyspace {
    let mut ks = Keyspace::new(200, 1);
    for number in 0..200 {
        let db = ks.database(number).unwrap();
        ks.insert(db, b"distant", NewValue::Int(1), Expire::At(START.plus(3_000_000)), 0, START);
    }
    assert_eq!(run_expiry(&mut ks, START), 200);
    ks
}

/// Runs active expiry as the server does, and returns the number of databases that it has visited.
fn run_expiry(ks: &mut Keyspace, now: Millis) -> usize {
    ks.begin_expiry_poll(now);
    while ks.expire_slice(now, 64, &mut Effects::default()) {}
    let visited = ks.dbs.active().count();
    ks.end_expiry_poll(now);
    visited
}

#[test]
fn expiry_visits_only_databases_that_changed_or_are_due() {
    let mut ks = idle_databases();
    assert_eq!(run_expiry(&mut ks, START.plus(10)), INITIAL_DATABASES);
    ks.insert(DbId(150), b"lock", NewValue::Int(1), Expire::At(START.plus(100)), 0, START.plus(10));
    assert_eq!(run_expiry(&mut ks, START.plus(20)), INITIAL_DATABASES + 1);
    assert!(ks.end_expiry_poll(START.plus(20)).is_some_and(|next| next <= START.plus(100)));
    ks.swap(DbId(150), DbId(170));
    assert_eq!(run_expiry(&mut ks, START.plus(30)), INITIAL_DATABASES + 2);
    assert_eq!(ks.db(DbId(170)).len(), 2);
    assert_eq!(run_expiry(&mut ks, START.plus(101)), INITIAL_DATABASES + 1);
    assert_eq!(ks.db(DbId(170)).len(), 1);
    assert_eq!(run_expiry(&mut ks, START.plus(2_000)), INITIAL_DATABASES);
}

#[test]
fn expiry_visits_the_due_databases_when_a_pause_ends() {
    let mut ks = idle_databases();
    ks.settings.hide_expired = true;
    ks.insert(DbId(150), b"lock", NewValue::Int(1), Expire::At(START.plus(15)), 0, START);
    assert_eq!(run_expiry(&mut ks, START.plus(10)), INITIAL_DATABASES + 1);
    assert_eq!(run_expiry(&mut ks, START.plus(20)), INITIAL_DATABASES);
    assert_eq!((ks.end_expiry_poll(START.plus(20)), ks.total_keys()), (None, 201));
    ks.settings.hide_expired = false;
    assert_eq!((run_expiry(&mut ks, START.plus(30)), ks.total_keys()), (INITIAL_DATABASES + 1, 200));
}

#[test]
fn expiry_visits_idle_databases_periodically_and_when_the_clock_is_set_back() {
    let mut ks = idle_databases();
    for n in 0..MANY_EXPIRE_TIMES {
        ks.insert(DbId(150), n.to_string().as_bytes(), NewValue::Int(1), Expire::At(START.plus(3_000_000)), 0, START);
    }
    run_expiry(&mut ks, START);
    assert_eq!(run_expiry(&mut ks, START.plus(LARGE_VISIT_MS)), INITIAL_DATABASES + 1);
    assert_eq!(run_expiry(&mut ks, START.plus(IDLE_VISIT_MS)), 200);
    assert_eq!(run_expiry(&mut ks, START.plus(-70_000)), 200);
}

#[test]
fn deleted_key_causes_no_expiry_lag() {
    let mut ks = Keyspace::new(32, 1);
    let db = ks.database(20).unwrap();
    ks.insert(db, b"data", NewValue::Int(1), Expire::Clear, 0, START);
    ks.insert(db, b"lock", NewValue::Int(1), Expire::At(START.plus(200)), 0, START);
    drop(ks.remove(db, b"lock", Removal::Deleted));
    for now in [START, START.plus(5_000)] {
        run_expiry(&mut ks, now);
        assert_eq!(ks.db(db).expire_lag(now), 0);
    }
}

#[test]
fn cron_visits_only_databases_with_periodic_work() {
    let mut ks = idle_databases();
    ks.set_fork_child_active(true);
    for n in 0..40u32 {
        ks.insert(DbId(150), &n.to_le_bytes(), NewValue::Int(1), Expire::Clear, 0, START);
    }
    ks.rebalance_tables(1);
    assert_eq!(ks.dbs.maintained, [150]);
    ks.set_fork_child_active(false);
    (0..40).for_each(|_| ks.rebalance_tables(1));
    assert!(ks.dbs.maintained.is_empty() && !ks.db(DbId(150)).has_periodic_work());
}

#[test]
fn database_indexes_match_a_scan() {
    let (mut ks, mut rng, mut now) = (Keyspace::new(24, 1), Rng::new(1), START);
    for _ in 0..5_000 {
        let [db, other] = [(); 2].map(|()| ks.database(12 + rng.below(12)).unwrap());
        let key = [rng.below(4) as u8];
        match rng.below(10) {
            0..4 => {
                let expire = [Expire::Clear, Expire::At(now.plus(rng.below(300) as i64))][rng.index(2)];
                let value = vec![b'v'; [1, 200, 20_000][rng.index(3)]];
                ks.insert(db, &key, NewValue::Bytes(&value), expire, 0, now);
            }
            4 | 5 => drop(ks.remove(db, &key, Removal::Deleted)),
            6 => ks.swap(db, other),
            7 => _ = ks.flush(db.0 as usize..db.0 as usize + 1, false, &mut Effects::default()),
            8 => ks.rebalance_tables(1),
            _ => {
                now = now.plus(rng.below(50) as i64);
                run_expiry(&mut ks, now);
                assert!(ks.dbs.iter().all(|db| db.entries.iter().all(|entry| !entry.is_expired(now))));
            }
        }
        let (dbs, totals) = (&ks.dbs, ks.dbs.totals());
        let sum = |of: fn(&Db) -> usize| dbs.iter().map(of).sum::<usize>();
        assert_eq!((totals.keys, totals.volatile), (sum(Db::len), sum(Db::volatile)));
        assert_eq!(totals.spare_bytes, sum(|db| db.entries.spare_bytes()));
        assert_eq!(totals.with_heap_values, sum(|db| db.entries.needs_walk().into()));
        assert!((0..dbs.len()).all(|index| dbs.spare_bytes_of(index) == dbs[index].entries.spare_bytes()));
        let start = rng.index(25);
        let with_keys = (start..dbs.len()).filter(|index| !dbs[*index].is_empty());
        assert!(dbs.with_keys_from(start).map(|(index, _)| index).eq(with_keys));
    }
}
