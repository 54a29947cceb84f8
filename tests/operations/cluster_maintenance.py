"""The operations on a cluster's disks, firewall, load, backups and secrets. The rules of `cluster_actions` apply."""

import shutil
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

from . import catalogue, firewall, maintenance
from .cluster import Cluster, Role, is_master
from .cluster_actions import detection_time, restart_gracefully, restart_outage
from .guarantees import Row
from .nodes import BUS_PORT, COMMAND_SECONDS, Node
from .outages import Outage
from .resp import ReplyError
from .search import await_answer
from .waiting import Stuck

OVERLOAD_CLIENTS = 150
IMPATIENT_SECONDS = 0.3


def fill_disk(cluster: Cluster, role: Role, seconds: float) -> None:
    """A disk is full for that long. The node then restarts, which shows whether its files are intact."""
    node = cluster.node(role)
    cluster.load.phase("disk full", outage_accepted=role.is_master)
    with maintenance.full_disk(cluster.fleet, node, cluster.load, cluster.limit, restart_outage(cluster, [node])):
        time.sleep(seconds)
    cluster.settle()
    cluster.load.await_service()
    restart_gracefully(cluster, node, hand_over=False)


def move_directory(cluster: Cluster, role: Role) -> None:
    node = cluster.node(role)
    cluster.load.phase("moving", restart_outage(cluster, [node]))
    node.interrupt("stop")
    cluster.excuse_unsaved([node], "stop")
    node.move_to_new_disk()
    node.resume()


def forget_connections(cluster: Cluster) -> None:
    """Replication links are not forgotten: they carry an acknowledgement every second, and so are never idle."""
    # A node may count as failed before its links are replaced.
    for shard in cluster.shards:
        cluster.checkpoint(shard, Row.CLUSTER_MASTER_CUT_OFF)
    cluster.load.phase("connections forgotten", Outage.RECONNECTION)
    firewall.forget(cluster.fleet, cluster.nodes, BUS_PORT)
    time.sleep(detection_time(cluster))


def overload(cluster: Cluster, seconds: float) -> None:
    """Many clients repeat an expensive read. Every fifth gives up early, reconnects and sends it again."""
    command = catalogue.expensive_report() if cluster.fleet.has_search else ["KEYS", "*"]
    nodes, end = cluster.nodes, time.monotonic() + seconds

    def count_answers(number: int) -> int:
        answers, timeout = 0, COMMAND_SECONDS if number % 5 else IMPATIENT_SECONDS
        with closing(cluster.fleet.connect(nodes[number % len(nodes)].address, timeout)) as connection:
            while time.monotonic() < end:
                with suppress(OSError, ReplyError):
                    connection.call(*command)
                    answers += 1
                # Leaves the interpreter to the writers if the replies are quick.
                time.sleep(0.2)
        return answers

    # A single shard runs each query at once, like any slow command, so that many would delay its heartbeats.
    clients = OVERLOAD_CLIENTS if len(cluster.shards) > 1 else len(nodes)
    cluster.load.phase("overload")
    with ThreadPoolExecutor(clients) as pool:
        answers = sum(pool.map(count_answers, range(clients)))
    cluster.fleet.log(f"{answers} answers under overload")
    if not answers:
        raise Stuck("no query was answered under overload")
    if not all(is_master(shard.master) for shard in cluster.shards):
        raise Stuck("the overload has caused a failover")


def flush_and_restore(cluster: Cluster, shard: int, *, stop_replicas: bool) -> None:
    """FLUSHALL reaches one master by mistake. Its shard is restored from a snapshot, in one of the manual's two ways."""
    master, *replicas = cluster.shards[shard].members
    cluster.load.at_risk(Row.BACKUP_RESTORED, master.address)
    await_answer(master, ["SAVE"])
    backup = (master.disk.data / "dump.rdb").read_bytes()
    has_aof = master.fields("INFO", "persistence")["aof_enabled"] == "1"
    cluster.load.phase("flush and restore", outage_accepted=True)
    cluster.load.is_flushed = True
    master.command("FLUSHALL")
    if cluster.fleet.has_search and len(cluster.shards) > 1:
        for node in cluster.nodes:
            await_answer(node, catalogue.list_keys())
    stopped, running = (replicas, []) if stop_replicas else ([], replicas)
    for node in running:
        node.command("CONFIG", "SET", "cluster-replica-no-failover", "yes")
    if running:
        # A handover at shutdown would promote such a replica too, and the master would then copy the flushed data.
        master.command("CONFIG", "SET", "shutdown-on-sigterm", "default")
    for node in [*stopped, master]:
        node.interrupt("stop")
        shutil.rmtree(node.disk.data / "appendonlydir", ignore_errors=True)
        (node.disk.data / "dump.rdb").unlink(missing_ok=True)
    (master.disk.data / "dump.rdb").write_bytes(backup)
    _start_from_snapshot(master, cluster.limit, has_aof=has_aof)
    cluster.load.is_flushed = False
    cluster.load.end_risks()
    cluster.load.phase("restored", Outage.RESTART)
    for node in stopped:
        node.resume()
    if running:
        cluster.settle()
    for node in running:
        node.command("CONFIG", "SET", "cluster-replica-no-failover", "no")


def _start_from_snapshot(node: Node, seconds: float, *, has_aof: bool) -> None:
    if node.is_redstart:
        node.resume()
        return
    # With `appendonly yes`, Redis would ignore the snapshot.
    config = node.config_file.read_text()
    node.config_file.write_text(f"{config}appendonly no\n")
    node.resume()
    node.config_file.write_text(config)
    if has_aof:
        node.command("CONFIG", "SET", "appendonly", "yes")
        maintenance.await_aof_rewrite(node, seconds)


def change_password(cluster: Cluster, order: Sequence[Role], *, overlap: bool) -> None:
    nodes = [cluster.node(role) for role in order]
    maintenance.change_password(cluster.fleet, cluster.load, nodes, overlap=overlap, update_sentinels=None)


def change_secret(cluster: Cluster) -> None:
    """Changes `cluster-secret` in three rounds."""
    nodes = [node for node in cluster.nodes if node.uses_cluster_secret]
    old = cluster.fleet.cluster_secret
    new = cluster.fleet.cluster_secret = f"{old}x"
    cluster.load.phase("secret change")
    for secrets in (f"{old} {new}", f"{new} {old}", new):
        for node in nodes:
            node.command("CONFIG", "SET", "cluster-secret", secrets)
            node.command("CONFIG", "REWRITE")
        cluster.load.await_service()
    for node in nodes:
        info = node.fields("INFO", "cluster")
        if info["cluster_bus_secret_required"] != "1" or info["cluster_bus_plain_links"] != "0":
            raise Stuck(f"the cluster bus of {node} is not protected")
