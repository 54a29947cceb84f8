//! `--cluster`: creates, inspects, changes and repairs a cluster.
//!
//! Dispatches the subcommand and implements `call` and `set-timeout`, which only send commands to all nodes. The other
//! subcommands are in submodules.
//!
//! Counterpart in C Redis: the `clusterManager` functions of `redis-cli.c`, whose messages and exit codes are kept
//! where scripts depend on them.

mod atomic_migration;
mod backup;
mod check;
mod consistent_backup;
mod create;
mod databases;
mod doctor;
mod fix;
mod import;
mod interrupt;
mod members;
mod migration;
pub mod migration_job;
pub mod nodes;
mod options;
pub mod output;
mod placement;
mod reshard;
mod snapshots;
mod topology;

use super::format::{self, Output};
use super::options::{Options, parse_int};
use super::{CliError, apply_stdin_arg, print_text};
use topology::Cluster;

pub use options::ClusterOptions;

const HELP: &str = "\
Cluster Manager Commands:
  create         host1:port1 ... hostN:portN
                 --cluster-replicas <arg>
  check          <host:port> or <host> <port>
                 --cluster-search-multiple-owners
  info           <host:port> or <host> <port>
  doctor         <host:port> or <host> <port>
                 --cluster-threshold <arg>
  fix            <host:port> or <host> <port>
                 --cluster-search-multiple-owners
                 --cluster-fix-with-unreachable-masters
                 --cluster-replace
  reshard        <host:port> or <host> <port>
                 --cluster-from <arg>
                 --cluster-to <arg>
                 --cluster-slots <arg>
                 --cluster-yes
                 --cluster-timeout <arg>
                 --cluster-pipeline <arg>
                 --cluster-replace
                 --cluster-key-by-key
                 --cluster-use-atomic-slot-migration
  rebalance      <host:port> or <host> <port>
                 --cluster-weight <node1=w1...nodeN=wN>
                 --cluster-use-empty-masters
                 --cluster-timeout <arg>
                 --cluster-simulate
                 --cluster-pipeline <arg>
                 --cluster-threshold <arg>
                 --cluster-replace
                 --cluster-key-by-key
                 --cluster-use-atomic-slot-migration
  add-node       new_host:new_port existing_host:existing_port
                 --cluster-slave
                 --cluster-master-id <arg>
  del-node       host:port node_id
  call           host:port command arg arg .. arg
                 --cluster-only-masters
                 --cluster-only-replicas
  set-timeout    host:port milliseconds
  import         host:port
                 --cluster-from <arg>
                 --cluster-from-user <arg>
                 --cluster-from-pass <arg>
                 --cluster-from-askpass
                 --cluster-copy
                 --cluster-replace
  backup         host:port backup_directory
                 --cluster-consistent
                 --max-pause <seconds>
  undo           host:port [last-flush | undo-NUMBER]
                 --from <time> --until <time>
                 --command <name>
                 --pattern <pattern>
                 --dry-run
                 --yes
  help

The host and port may be those of any working node. The -a and --user credentials are used for all nodes.
--cluster-yes, or REDISCLI_CLUSTER_YES=1 in the environment, skips the confirmation of create and reshard.
reshard and rebalance move slots atomically if the nodes can, and otherwise key by key with MIGRATE.
Valkey's option names also work: primary for master, replica for slave.
";

/// The subcommands, with their minimum and maximum number of arguments.
const SUBCOMMANDS: &[(&str, usize, usize)] = &[
    ("create", 1, usize::MAX),
    ("check", 1, usize::MAX),
    ("info", 1, usize::MAX),
    ("doctor", 1, usize::MAX),
    ("fix", 1, usize::MAX),
    ("reshard", 1, usize::MAX),
    ("rebalance", 1, usize::MAX),
    ("add-node", 2, 3),
    ("del-node", 2, 2),
    ("call", 2, usize::MAX),
    ("set-timeout", 2, 2),
    ("import", 1, 1),
    ("backup", 2, 2),
    ("help", 0, usize::MAX),
];

pub fn run(options: &Options, words: &[Vec<u8>]) -> Result<i32, CliError> {
    let mut words = words.to_vec();
    apply_stdin_arg(options, &mut words)?;
    let texts: Vec<String> = words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    let (name, args) = texts.split_first().ok_or_else(|| CliError::new("Unknown --cluster subcommand"))?;
    match SUBCOMMANDS.iter().find(|(known, ..)| known == name) {
        None => return Err(CliError::new("Unknown --cluster subcommand")),
        Some((_, least, most)) if !(*least..=*most).contains(&args.len()) => {
            return Err(CliError::new("[ERR] Wrong number of arguments for specified --cluster sub command"));
        }
        Some(_) => {}
    }
    let open = |addr: &[&str]| Cluster::open(options, &addr_from_args(addr)?);
    match *name {
        "help" => print_text(HELP),
        "create" => create::run(options, args),
        "info" => {
            let mut cluster = open(args)?;
            cluster.info()?;
            cluster.require_slot_owners().map(|()| 0)
        }
        "check" | "fix" => move_and_save(open(args)?, |cluster| {
            cluster.info()?;
            let has_valid_slots = cluster.check_or_fix(false, *name == "fix")?;
            let has_masters = *name == "fix" || cluster.check_elections();
            Ok(i32::from(!(has_valid_slots && has_masters)))
        }),
        "doctor" => doctor::run(options, &addr_from_args(args)?),
        "reshard" => move_and_save(open(args)?, Cluster::reshard),
        "rebalance" => move_and_save(open(args)?, Cluster::rebalance),
        "add-node" => {
            let (new, addr) = (addr_from_args(&args[..1])?, addr_from_args(&args[1..])?);
            output::step(format!(">>> Adding node {new} to cluster {addr}"));
            Cluster::open(options, &addr)?.add(&new)
        }
        "del-node" => {
            let addr = addr_from_args(&args[..1])?;
            output::step(format!(">>> Removing node {} from cluster {addr}", args[1]));
            Cluster::open(options, &addr)?.remove(args[1])
        }
        "import" => {
            let missing = "[ERR] Option '--cluster-from' is required for subcommand 'import'.";
            let from = options.cluster.from.as_deref().ok_or_else(|| CliError::new(missing))?;
            let addr = addr_from_args(args)?;
            output::step(format!(">>> Importing data from {from} to cluster {addr}"));
            Cluster::open(options, &addr)?.import(from)
        }
        "backup" => open(&args[..1])?.back_up(args[1]),
        "set-timeout" => match parse_int(args[1].as_bytes()) {
            ..100 => Err(CliError::new("The node timeout must be at least 100 milliseconds.")),
            ms => Ok(set_timeout(open(&args[..1])?, ms)),
        },
        _ => call(open(&args[..1])?, &words[2..]),
    }
}

/// Runs a subcommand that may move keys. The keys that have moved are saved even if it fails.
fn move_and_save<'a>(
    mut cluster: Cluster<'a>,
    subcommand: impl FnOnce(&mut Cluster<'a>) -> Result<i32, CliError>,
) -> Result<i32, CliError> {
    let result = subcommand(&mut cluster);
    let saved = cluster.save_targets();
    let status = result?;
    saved.map(|()| status)
}

/// Returns `host:port` from one `host:port` argument or from separate host and port arguments.
fn addr_from_args(words: &[&str]) -> Result<String, CliError> {
    let addr = if let [host, port, ..] = words { format!("{host}:{port}") } else { words.concat() };
    nodes::split_addr(&addr)
        .map(|(host, port)| format!("{host}:{port}"))
        .ok_or_else(|| CliError::new("[ERR] Invalid arguments: give the node's address as HOST:PORT or as HOST PORT"))
}

fn call(mut cluster: Cluster<'_>, command: &[Vec<u8>]) -> Result<i32, CliError> {
    let options = cluster.options;
    output::step(format!(">>> Calling {}", String::from_utf8_lossy(&command.join(b" ".as_slice()))));
    let words: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
    let is_selected = |is_master| !if is_master { options.cluster.only_replicas } else { options.cluster.only_masters };
    let mut has_failed = false;
    for node in cluster.nodes.iter_mut().filter(|node| is_selected(node.is_master())) {
        // Disable the reply timeout, because the command given to `--cluster call` may run for a long time.
        node.client.timeout = None;
        match node.client.call(&words) {
            Ok(reply) => {
                let text = format::render(&reply, Output::Raw, true, &options.style);
                output::line(format!("{}: {}", node.addr, String::from_utf8_lossy(&text)));
                // Most commands get MOVED or READONLY from some nodes, so an error reply counts only with -e.
                has_failed |= options.exit_on_error && reply.error().is_some();
            }
            Err(_) => {
                output::line(format!("{}: Failed!", node.addr));
                // A SHUTDOWN that succeeds closes the connection.
                has_failed |= !words[0].eq_ignore_ascii_case(b"SHUTDOWN");
            }
        }
    }
    // The usual way to remove a dead node sends CLUSTER FORGET to all others.
    let is_forgotten = |id: &str| words.join(&b' ').eq_ignore_ascii_case(format!("cluster forget {id}").as_bytes());
    // A master that has lost its slots in a failover returns as a replica.
    for line in cluster.absent_members().filter(|line| is_selected(!line.slots.is_empty()) && !is_forgotten(&line.id)) {
        output::line(format!("{}: Failed! The node is unreachable.", line.addr));
        has_failed = true;
    }
    Ok(i32::from(has_failed))
}

fn set_timeout(mut cluster: Cluster<'_>, ms: i64) -> i32 {
    output::step(">>> Reconfiguring node timeout in every cluster node...");
    let (mut succeeded, mut failed) = (0, 0);
    for node in &mut cluster.nodes {
        let ms = ms.to_string();
        let done = node.call(&["CONFIG", "SET", "cluster-node-timeout", &ms]);
        match done.and_then(|_| node.call(&["CONFIG", "REWRITE"])) {
            Ok(_) => {
                output::warn(format!("*** New timeout set for {}", node.addr));
                succeeded += 1;
            }
            Err(text) => {
                output::error(format!("ERR setting node-timeout for {}: {text}", node.addr));
                failed += 1;
            }
        }
    }
    for line in cluster.absent_members() {
        output::error(format!("ERR setting node-timeout for {}: The node is unreachable.", line.addr));
        failed += 1;
    }
    output::step(format!(">>> New node timeout set. {succeeded} OK, {failed} ERR."));
    i32::from(failed > 0)
}
