// The tables: the commands by time spent, the hottest keys, the largest keys and the slow log.

import { byId, el, meter, patch } from "./dom.js";
import * as format from "./format.js";
import { originals } from "./history.js";

const COMMANDS_MAX = 15;
const KEYS_MAX = 10;
const SLOW_COMMANDS_MAX = 15;

export function renderTables({ overview, servers }, history, selected) {
  const isShown = name => !selected || name === selected;
  const reportsOf = byServer =>
    byServer &&
    Object.entries(byServer)
      .filter(([server]) => isShown(server))
      .map(([server, report]) => ({ server, ...report }));
  const showsServer = !selected && servers.length > 1;
  const values = Object.keys(overview.commands)
    .filter(isShown)
    .map(server => [server, history.latest.get(server)]);
  patch(byId("commands"), commandTimes(overview, values));
  patch(byId("hot-keys"), hotKeys(reportsOf(overview.hot_keys), overview.time, showsServer));
  patch(byId("big-keys"), bigKeys(reportsOf(overview.big_keys), overview.time, showsServer));
  patch(
    byId("slow-log"),
    slowLog(
      servers.filter(({ server }) => isShown(server)),
      showsServer,
    ),
  );
}

export const heading = (title, note) => el("header", el("h2", title), note && el("span.muted", note));
export const empty = (...content) => el("p.empty", el("span", content));
export const optIn = (flag, purpose) => empty("Start redis-stat with ", el("code", flag), ` to ${purpose}.`);

// Each column is a title, the class of its cells, and a function that returns the content of a row's cell.
export function table(rows, ...columns) {
  const shown = columns.filter(Boolean);
  return el(
    "div.table",
    el(
      "table",
      el(
        "thead",
        el(
          "tr",
          shown.map(([title, kind]) => el(`th.${kind}`, title)),
        ),
      ),
      el(
        "tbody",
        rows.map(row =>
          el(
            "tr",
            shown.map(([, kind, cell]) => el(`td.${kind}`, cell(row))),
          ),
        ),
      ),
    ),
  );
}

const serverColumn = ["Server", "detail", row => el("span", row.server)];

const allKeys = reports => reports.flatMap(({ server, keys }) => keys.map(key => ({ server, ...key })));
const ranked = (keys, score) => keys.sort((a, b) => score(b) - score(a));

// Returns one line for each distinct error.
function errors(reports) {
  return [...new Set(reports.map(report => report.error).filter(Boolean))].map(error => {
    const servers = reports.filter(report => report.error === error).map(report => report.server);
    return el("p.note.muted", `${servers.length > 2 ? `${servers.length} servers` : servers.join(", ")}: ${error}`);
  });
}

// `values` has the name of each server to include, and its latest values if it answers. Replicated writes count once.
function commandTimes({ commands: byServer, commands_seconds: seconds }, values) {
  const counted = originals(values.map(([, own]) => own).filter(Boolean));
  const totals = new Map();
  for (const [server, own] of values) {
    for (const { name, calls, time, is_replicated } of byServer[server] ?? []) {
      if (is_replicated && values.length > 1 && !counted.includes(own)) continue;
      const sum = totals.get(name) ?? { calls: 0, time: 0 };
      totals.set(name, { name, calls: sum.calls + calls, time: sum.time + time });
    }
  }
  const rows = ranked([...totals.values()], row => row.time).slice(0, COMMANDS_MAX);
  const period = Math.abs(seconds - 60) < 5 ? "last minute" : `${Math.round(seconds)} s measured`;
  return [
    el("header", el("h3", "Commands by time spent"), el("span.muted", period)),
    rows.length
      ? table(
          rows,
          ["Command", "text", row => el("code", row.name.toUpperCase().replace("|", " "))],
          ["Calls", "count", row => format.rate(row.calls)],
          ["Per call", "count", row => format.duration(row.time / row.calls)],
          ["Time", "number", row => [format.timeRate(row.time), meter(row.time / rows[0].time || 0)]],
        )
      : empty("No commands are reported."),
  ];
}

function hotKeys(reports, now, showsServer) {
  const title = "Hottest keys";
  if (!reports) return [heading(title), optIn("--hotkeys", "sample the commands with HOTKEYS")];
  const results = reports.filter(report => report.keys);
  const all = allKeys(results);
  const [cpuMax, networkMax] = ["cpu", "network"].map(field => Math.max(...all.map(key => key[field])) || 1);
  // A key is hot if it stands out in either measure. Replicas repeat the writes, so each name is listed only once.
  const names = new Set();
  const keys = ranked(all, key => key.cpu / cpuMax + key.network / networkMax)
    .filter(({ name }) => !names.has(name) && names.add(name))
    .slice(0, KEYS_MAX);
  const source = results.every(report => report.is_own) ? "Sampled" : "Includes another user's session;";
  const isWaiting = reports.some(report => !report.error);
  return [
    heading(title, results.length > 0 && `${source} ${format.ago(now - Math.min(...results.map(({ time }) => time)))}`),
    keys.length
      ? table(
          keys,
          ["Key", "text", key => el("code", key.name)],
          showsServer && serverColumn,
          ["Network", "number", key => [format.byteRate(key.network), meter(key.network / networkMax)]],
          ["CPU time", "number", key => [format.timeRate(key.cpu), meter(key.cpu / cpuMax)]],
        )
      : empty(results.length ? "No key was sampled repeatedly." : isWaiting ? "Sampling…" : "Not available."),
    results.some(report => !report.is_own) &&
      el("p.note.muted", "redis-stat does not sample a server until the other user has run HOTKEYS RESET."),
    errors(reports),
  ];
}

function bigKeys(reports, now, showsServer) {
  const title = "Largest keys";
  if (!reports) return [heading(title), optIn("--bigkeys", "scan the keys in the background")];
  const results = reports.filter(report => report.keys);
  const keys = ranked(allKeys(results), key => key.bytes).slice(0, KEYS_MAX);
  const sum = field => results.reduce((all, report) => all + field(report), 0);
  const scanned = format.count(sum(report => report.scanned));
  const progress = results.every(report => report.time)
    ? `${scanned} keys scanned ${format.ago(now - Math.min(...results.map(({ time }) => time)))}`
    : `Scanning: ${scanned} of ${format.count(sum(report => report.total ?? report.scanned))} keys`;
  const nothing = results.length
    ? sum(report => report.scanned)
      ? "The largest keys of the last scan no longer exist."
      : "No keys found."
    : reports.some(report => !report.error)
      ? "Scanning…"
      : reports.length
        ? "Not available."
        : "Only masters that answer are scanned.";
  return [
    heading(title, results.length > 0 && progress),
    keys.length
      ? table(
          keys,
          ["Key", "text", key => [el("code", key.name), key.database !== "0" && el("span.tag", `db ${key.database}`)]],
          showsServer && serverColumn,
          ["Type", "plain", key => key.type],
          ["Memory", "number", key => [format.bytes(key.bytes), meter(key.bytes / keys[0].bytes)]],
        )
      : empty(nothing),
    errors(reports),
  ];
}

function slowLog(servers, showsServer) {
  const entries = servers
    .flatMap(({ server, slow = [] }) => slow.map(entry => ({ server, ...entry })))
    .sort((a, b) => b.time - a.time || b.id - a.id)
    .slice(0, SLOW_COMMANDS_MAX);
  const unread = servers.map(({ server, answers, slow_error }) => {
    const why = answers ? slow_error : "the server cannot be sampled";
    return { server, error: why && `not read, because ${why}` };
  });
  const failures = unread.filter(report => report.error).length;
  const nothing = failures ? "The other servers report no slow commands." : "No slow commands are reported.";
  const slowest = Math.max(1, ...entries.map(entry => entry.us));
  return [
    heading("Slow log", entries.length > 0 && "Newest first"),
    entries.length
      ? table(
          entries,
          ["Time", "plain", entry => format.moment(entry.time)],
          ["Command", "text", entry => el("code", entry.command)],
          showsServer && serverColumn,
          ["Client", "detail", entry => el("span", entry.client)],
          ["Duration", "number", entry => [format.duration(entry.us / 1e6), meter(entry.us / slowest)]],
        )
      : empty(failures === servers.length ? "The slow log cannot be read." : nothing),
    errors(unread),
  ];
}
