"""The operations on a cluster's disks, firewall and password. The rules of `cluster_actions` apply."""

import time
from collections.abc import Sequence

from . import firewall, maintenance
from .cluster import Cluster, Role
from .cluster_actions import detection_time, restart_gracefully
from .nodes import BUS_PORT


def fill_disk(cluster: Cluster, role: Role, seconds: float) -> None:
    """A disk is full for that long. The node then restarts, which shows whether its files are intact."""
    node = cluster.node(role)
    cluster.expect_no_loss(cluster.shards)
    cluster.load.phase("disk full")
    with maintenance.full_disk(node, cluster.load, cluster.limit):
        time.sleep(seconds)
    cluster.settle()
    cluster.load.await_service()
    cluster.load.phase("restart")
    restart_gracefully(cluster, node, hand_over=False)


def move_directory(cluster: Cluster, role: Role) -> None:
    node = cluster.node(role)
    cluster.expect_no_loss(shard for shard in cluster.shards if shard.replicas)
    cluster.load.phase("moving")
    node.interrupt("stop")
    node.move_to_new_disk()
    node.resume()


def forget_connections(cluster: Cluster, *, bus: bool) -> None:
    """Replication links are not forgotten: they carry an acknowledgement every second, and so are never idle."""
    if bus:
        # A node may count as failed before its links are replaced.
        for shard in cluster.shards:
            cluster.checkpoint(shard)
    cluster.load.phase("connections forgotten")
    firewall.forget(cluster.fleet, lambda _, destination: bus and destination.port == BUS_PORT)
    if bus:
        time.sleep(detection_time(cluster))


def change_password(cluster: Cluster, order: Sequence[Role], *, overlap: bool) -> None:
    nodes = [cluster.node(role) for role in order]
    maintenance.change_password(cluster.fleet, cluster.load, nodes, overlap=overlap, update_sentinels=None)
