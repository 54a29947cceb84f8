// The stalls of the servers, each with its cause.

import { byId, el, meter, patch } from "./dom.js";
import * as format from "./format.js";
import { empty, heading, table } from "./tables.js";

// The table shows this many of the latest stalls, and as many of the longest.
const STALLS_MAX = 6;

export function renderStalls({ overview, servers }, selected) {
  const reports = overview.stalls.filter(({ server }) => !selected || server === selected);
  const all = reports.flatMap(({ server, stalls }) => stalls.map(stall => ({ server, ...stall })));
  const newestFirst = (a, b) => b.time - a.time;
  const top = order => [...all].sort(order).slice(0, STALLS_MAX);
  const longest = top((a, b) => b.us - a.us);
  const shown = [...new Set([...top(newestFirst), ...longest])].sort(newestFirst);
  const notes = [...new Set(reports.map(report => report.limits).filter(Boolean))].map(limits => {
    const names = reports.filter(report => report.limits === limits).map(report => report.server);
    return el("p.note.muted", `${names.join(", ")}: ${limits}.`);
  });
  patch(
    byId("stalls"),
    heading("Stalls", shown.length > 0 && "The latest and the longest"),
    shown.length
      ? table(
          shown,
          ["Time", "plain", stall => (stall.time ? format.moment(stall.time) : "unknown")],
          ["Cause", "plain", stall => stall.cause],
          ["What happened", "text", stall => el("span", { title: stall.remedy }, format.sentence(stall.what))],
          !selected && servers.length > 1 && ["Server", "detail", stall => stall.server],
          ["Duration", "number", stall => [format.duration(stall.us / 1e6), meter(stall.us / longest[0].us)]],
        )
      : empty(reports.length ? "No stall of 10 ms or more is recorded." : "No server answers."),
    notes,
  );
}
