// The top of the page: the overall status, the key figures and the problems.

import { byId, el, patch } from "./dom.js";
import * as format from "./format.js";
import { commands, highest, hitRate, maxmemory, memory, originals, shortfall, total } from "./history.js";

const HEADLINES = { healthy: "Healthy", warning: "Needs attention", degraded: "Degraded", critical: "Critical" };
const PROBLEMS_MAX = 6;

export function renderStatus({ overview, servers }, history) {
  const { severity, problems } = overview.status;
  document.title = `${HEADLINES[severity]} · redis-stat`;
  const versions = new Set(servers.filter(server => server.version).map(server => format.version(server.version)));
  patch(byId("deployment"), [overview.groups.map(describe).join(" + "), ...versions].join(" · "));
  patch(
    byId("verdict"),
    el(`span.emblem.${severity}`),
    el("div", el("h1", HEADLINES[severity]), el("p.muted", explanation(overview, servers))),
  );
  patch(byId("figures"), figures(history.rounds.at(-1), servers));
  const rest = problems.slice(PROBLEMS_MAX);
  patch(
    byId("problems"),
    problems.slice(0, PROBLEMS_MAX).map(problem),
    rest.length > 0 &&
      el(
        "li.more",
        el("details", el("summary", format.plural(rest.length, "more problem")), el("ul", rest.map(problem))),
      ),
  );
}

function describe({ kind, name, shards, others }) {
  const replicas = shards.flatMap(shard => shard.replicas).length;
  if (kind === "sentinel") return `Sentinel group ${name}`;
  if (kind === "cluster") return `Cluster of ${format.plural(shards.length + replicas + others.length, "node")}`;
  if (shards.length + replicas + others.length === 1) return "Single server";
  if (replicas && !others.length) {
    return `${format.plural(shards.length, "master")} with ${format.plural(replicas, "replica")}`;
  }
  return format.plural(shards.length + replicas + others.length, "server");
}

function explanation({ groups, events, time }, servers) {
  const instances = groups.flatMap(({ shards, others }) => [
    ...shards.flatMap(shard => [shard.master, ...shard.replicas]),
    ...others,
  ]);
  const rejects = ({ server }) => instances.some(instance => instance.name === server && instance.rejects);
  const rejecting = servers.filter(rejects).length;
  const up = servers.filter(server => server.answers).length;
  const sentences = [];
  if (servers.length === 1) {
    sentences.push(`The server ${up ? "answers" : rejecting ? "rejects redis-stat" : "does not answer"}.`);
  } else if (up === servers.length) {
    sentences.push(`All ${up} servers answer.`);
  } else {
    const rest = rejecting ? `, and ${rejecting} ${rejecting === 1 ? "rejects" : "reject"} redis-stat` : "";
    sentences.push(`${up} of ${servers.length} servers ${up === 1 ? "answers" : "answer"}${rest}.`);
  }

  const shards = groups.flatMap(group => group.shards),
    isOne = shards.length === 1;
  const inState = state => shards.filter(shard => shard.failover.state === state).length;
  if (inState("pending")) {
    sentences.push("A failover is pending.");
  } else if (inState("blocked")) {
    sentences.push(`${isOne ? "The master" : `${inState("blocked")} of ${shards.length} masters`} cannot be replaced.`);
  } else if (shards.length && inState("ready") === shards.length) {
    sentences.push(`${isOne ? "The" : "Every"} master can be replaced.`);
  }

  const failover = events.findLast(event => event.tone === "failover");
  // The age has a resolution of minutes, so that screen readers do not announce the status at every update.
  if (failover && time - failover.time < 86400) {
    sentences.push(`Last failover ${time - failover.time < 60 ? "just now" : format.ago(time - failover.time)}.`);
  }
  return sentences.join(" ");
}

function figures(round, servers) {
  const values = [...round.servers.values()];
  const limit = maxmemory(values);
  const answering = servers.filter(({ server }) => round.servers.has(server));
  const sizes = answering.map(({ keys, role, memory_bytes }) => ({
    keys,
    master: role === "master",
    memory: memory_bytes ?? 0,
  }));
  const keys = total("keys")(originals(sizes));
  const figure = (label, kind, value, note) => {
    const included = shortfall(round, kind);
    return el(
      "div",
      el("dt", label),
      el("dd", value, note && el("small", note)),
      included && el("dd.partial", `only ${included}`),
    );
  };
  const share = limit && ` ${Math.round((100 * memory(values)) / limit)}%`;
  return [
    figure("Commands", "servers", format.rate(commands(values))),
    figure("Latency p99", "servers", format.duration(highest("p99")(values))),
    figure("Hit rate", "servers", format.percent(hitRate(values))),
    figure("Memory", "masters", format.bytes(memory(values)), share),
    figure("Keys", "masters", format.count(keys)),
    figure("Clients", "servers", format.count(total("clients")(values))),
  ];
}

function problem({ severity, what, remedy, servers }) {
  const names = servers.length > 2 ? `${servers[0]} and ${servers.length - 1} others` : servers.join(", ");
  return el(
    "li",
    el(`span.pill.${severity}`, format.sentence(severity)),
    el(
      "div",
      el("strong", { title: servers.join(", ") }, names),
      " ",
      what,
      remedy && el("p.muted", `${format.sentence(remedy)}.`),
    ),
  );
}
