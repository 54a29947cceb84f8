// The topology: one card per cluster, Sentinel group or set of standalone servers.

import { byId, el, meter, patch } from "./dom.js";
import * as format from "./format.js";

const SLOTS = 16384;
// The numbers of the series colours, without the one that looks like a warning.
const SHARD_COLOURS = [0, 1, 3, 4, 5];
const RANGES_MAX = 3;
const FAILOVER = {
  ready: ["healthy", "Failover ready"],
  pending: ["warning", "Failover pending"],
  blocked: ["critical", "Failover not possible"],
  manual: ["routine", "No automatic failover"],
  unknown: ["routine", "Failover state unknown"],
};
const OTHERS = { cluster: "Nodes without slots", sentinel: "Sentinels", standalone: "Role unknown" };

export function renderTopology({ overview, servers }, history, selected) {
  const versions = new Map(servers.map(server => [server.server, server.version]));
  const context = { values: history.latest, versions, selected, now: overview.time };
  patch(
    byId("topology"),
    overview.groups.map(group => groupCard(group, context)),
  );
}

function groupCard(group, context) {
  const { kind, name, shards, others, quorum } = group;
  const isOutdated = group.outdated_seconds !== null;
  const voters = kind === "sentinel" ? "sentinels" : "voters";
  return el(
    "section.card",
    el(
      "header",
      el("h2", name ? `Topology of ${name}` : "Topology"),
      quorum &&
        el("span.muted.quorum", `${quorum.reachable} of ${quorum.total} ${voters} reachable, ${quorum.needed} needed`),
      isOutdated && el("span.partial", `Outdated: last seen at ${format.moment(context.now - group.outdated_seconds)}`),
    ),
    kind === "cluster" && slotMap(shards, isOutdated),
    el(
      "div.shards",
      shards.map((shard, index) => shardCard(shard, index, kind, context)),
    ),
    others.length > 0 &&
      el(
        "div.others",
        el("h3", OTHERS[kind]),
        el(
          "ul",
          others.map(server => node(server, null, kind, context)),
        ),
      ),
  );
}

const shardColour = index => `var(--series-${SHARD_COLOURS[index % SHARD_COLOURS.length]})`;
const slotRange = ([first, last]) => (first === last ? `${first}` : `${first}–${last}`);
const slotCount = ranges => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);
// A master has an obstacle if it does not answer or is marked as failed.
const isDown = shard => Boolean(shard.master.obstacle);

function slotMap(shards, isOutdated) {
  const segment = (shard, index) =>
    shard.slots.map(range =>
      el(isOutdated ? "span.unknown" : isDown(shard) ? "span.down" : "span", {
        title: `Slots ${slotRange(range)}: ${shard.master.name}`,
        style: {
          left: `${(100 * range[0]) / SLOTS}%`,
          width: `${(100 * slotCount([range])) / SLOTS}%`,
          "--colour": shardColour(index),
        },
      }),
    );
  const unassigned = SLOTS - slotCount(shards.flatMap(shard => shard.slots));
  const down = slotCount(shards.filter(isDown).flatMap(shard => shard.slots));
  const faults = [
    down > 0 && `${format.plural(down, "slot")} without a working master`,
    unassigned > 0 && `${format.plural(unassigned, "slot")} unassigned`,
  ].filter(Boolean);
  return el(
    "div.slots",
    el("div.slot-map", shards.map(segment)),
    el(
      "div.scale.muted",
      el("span", "0"),
      el("span", isOutdated ? "The state of the slots is unknown" : faults.join(", ") || "All slots are assigned"),
      el("span", `${SLOTS - 1}`),
    ),
  );
}

function shardCard({ slots, master, replicas, failover }, index, kind, context) {
  const [tone, title] = FAILOVER[failover.state];
  const more = slots.length > RANGES_MAX ? ` and ${slots.length - RANGES_MAX} more` : "";
  return el(
    "article.shard",
    slots.length > 0 &&
      el(
        "header",
        el("span.swatch", { style: { "--colour": shardColour(index) } }),
        el("h3", `Slots ${slots.slice(0, RANGES_MAX).map(slotRange).join(", ")}${more}`),
        el("span.muted", format.percent((100 * slotCount(slots)) / SLOTS)),
      ),
    el("ul.master", node(master, "master", kind, context)),
    el(
      "ul.replicas",
      replicas.map(replica => node(replica, "replica", kind, context)),
    ),
    el(`footer.${tone}`, el("strong", title), el("p.muted", format.sentence(failover.reason))),
  );
}

function node(server, role, kind, { values, versions, selected }) {
  const own = values.get(server.name);
  const [tone, remark] = condition(server);
  const content = [
    el(
      "span.title",
      el(`span.dot.${tone}`),
      el("span.name", server.name),
      role && el(`span.tag.${role}`, role),
      server.is_voter && kind === "cluster" && el("span.tag", "voter"),
    ),
    remark && el(`span.facts.obstacle.${tone}`, remark),
    el("span.facts", facts(server, role, own).filter(Boolean).join(" · ")),
    role === "master" && own?.maxmemory && meter(own.memory / own.maxmemory),
  ];
  const attributes = {
    "data-server": server.name,
    "aria-pressed": server.name === selected,
    title: `${format.version(versions.get(server.name) ?? "")}. Click to show only this server below.`,
  };
  return el("li", own ? el("button.node", attributes, content) : el("div.node", content));
}

// Returns the tone of a server, and what is wrong with it.
function condition({ is_up, is_unknown, rejects, obstacle }) {
  if (is_unknown) return ["routine", "State unknown"];
  if (obstacle) return [is_up ? "warning" : "critical", format.sentence(obstacle)];
  return rejects ? ["warning", "Runs, but rejects redis-stat"] : ["healthy", null];
}

function facts(server, role, own) {
  const follows = server.follows && `follows ${server.follows}`;
  if (!own) return [follows, role && !server.is_monitored && "not monitored"];
  const limit = role === "master" && own.maxmemory ? ` of ${format.bytes(own.maxmemory)}` : "";
  return [
    follows,
    own.commands !== null && `${format.count(own.commands)} cmd/s`,
    format.bytes(own.memory) + limit,
    role === "replica" && own.lag !== null && `lag ${format.duration(own.lag)}`,
  ];
}
