// The list of events, newest first.

import { byId, el, patch } from "./dom.js";
import * as format from "./format.js";

// Other events take one line and show their detail on hover, so that more of them fit.
const DETAILED_TONES = ["failover", "critical"];

export function renderTimeline({ overview }) {
  const items = [...overview.events]
    .reverse()
    .map(({ time, title, tone, server, detail }) =>
      el(
        "li",
        { title: format.sentence(detail) },
        el(`span.dot.${tone}`),
        el(
          "div",
          el("strong", title),
          " ",
          server,
          DETAILED_TONES.includes(tone) && el("p.muted", format.sentence(detail)),
        ),
        el("time.muted", format.moment(time)),
      ),
    );
  patch(
    byId("events"),
    items.length
      ? items
      : el("li.empty", "No events yet. Failovers, restarts, syncs, snapshots and evictions appear here."),
  );
}
