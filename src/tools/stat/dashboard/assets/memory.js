// The panel "Memory": the parts of the memory, and the keys by prefix.

import { byId, el, meter, patch } from "./dom.js";
import * as format from "./format.js";
import { shortfall } from "./history.js";
import { empty, heading, optIn, table } from "./tables.js";

export function renderMemory({ overview: { memory, time } }, history, selected) {
  const breakdown = selected ? memory.by_server[selected] : memory.all;
  if (!breakdown?.total) return patch(byId("memory"), heading("Memory"), empty("No server reports its memory."));
  const notes = [...breakdown.notes, ...breakdown.errors];
  if ([...breakdown.parts, ...breakdown.prefixes].some(row => row.is_estimate)) notes.push("~ marks an estimate.");
  const included = !selected && partialScope(memory, history.rounds.at(-1));
  const summary = [
    `${format.bytes(breakdown.total)} ${included ? `on only ${included}` : "in total"}`,
    `used_memory ${format.bytes(breakdown.used)}`,
    !selected && memory.counted.length < Object.keys(memory.by_server).length && "without replicated copies",
    breakdown.time && `measured ${format.ago(time - breakdown.time)}`,
  ];
  const sizeColumns = [
    ["Memory", "count", row => marked(row, format.bytes(row.bytes))],
    ["Share", "number", row => [format.percent((100 * row.bytes) / breakdown.total), meter(row.bytes / breakdown.total)]],
  ];
  patch(
    byId("memory"),
    heading("Memory", summary.filter(Boolean).join(" · ")),
    el(
      "div.breakdown",
      el("div.parts", table(breakdown.parts, ["Part", "text", row => format.sentence(row.name)], ...sizeColumns)),
      el(
        "div.prefixes",
        breakdown.prefixes.length
          ? table(breakdown.prefixes, ...prefixColumns, ...sizeColumns)
          : whyNoPrefixes(memory, breakdown, selected),
      ),
    ),
    notes.length > 0 && el("p.note.muted", notes.join(" ")),
  );
}

// Says which servers the sum includes, unless it includes all masters. A replica counts in place of a missing master.
function partialScope({ counted }, round) {
  const masters = shortfall(round, "masters");
  const replicas = counted.filter(name => !round.servers.get(name)?.master).length;
  if (!masters || !replicas) return masters;
  if (replicas < counted.length) return `${masters} and ${format.plural(replicas, "replica")}`;
  return format.plural(replicas, "replica");
}

const marked = (row, text) => (row.is_estimate ? `~${text}` : text);

function prefix({ name, keys }) {
  if (!keys) return el("span.muted", format.sentence(name));
  return [el("code", name), keys.databases.length > 0 && el("span.tag", `db ${keys.databases.join(", ")}`)];
}

const prefixColumns = [
  ["Keys by prefix", "text", prefix],
  ["Types", "detail", row => row.keys?.types.join(", ")],
  ["Keys", "count", row => row.keys && marked(row, format.count(row.keys.count))],
  ["No TTL", "count", row => row.keys && format.percent(Math.round(row.keys.without_ttl))],
  ["Error", "detail", row => (row.keys?.margin ? `±${row.keys.margin}%` : null)],
];

function whyNoPrefixes(memory, breakdown, selected) {
  if (!memory.surveys_keys) return optIn("--prefixes", "divide the keys by prefix");
  if (selected && !memory.counted.includes(selected)) return empty("The keys are measured on this replica's master.");
  return empty(breakdown.time ? "No keys found." : breakdown.errors.length ? "Not available." : "Measuring the keys…");
}
