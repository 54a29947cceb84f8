// The charts. They share one time range and one cursor, and each marks the events.

import { byId, el, patch } from "./dom.js";
import * as format from "./format.js";
import { commands, highest, hitRate, isIncomplete, maxmemory, memory, ratio, shortfall, total } from "./history.js";
import uPlot from "./uplot/uPlot.esm.js";

const HEIGHT = 150;
// All charts have the same axis width, so that their time axes line up.
const AXIS_WIDTH = 60;
const RANGE_MIN_S = 30;
// The tooltip lists the events that are at most this many pixels from the cursor.
const EVENT_REACH = 6;
// A piece of a line that is narrower than this many pixels is drawn as points.
const LINE_WIDTH_MIN = 3;
const TOOLTIP_EVENTS_MAX = 5;
const BINARY_STEPS = Array.from({ length: 50 }, (_, exponent) => 2 ** exponent);
const WHOLE_STEPS = Array.from({ length: 12 }, (_, exponent) => [1, 2, 5].map(step => step * 10 ** exponent)).flat();
const TIME_STEPS = [5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600];

// Latencies span several orders of magnitude, so their axis is logarithmic. It begins at one microsecond.
const LATENCY_SCALE = {
  distr: 3,
  range: (_plot, _min, max) => [1e-6, 10 ** Math.ceil(Math.log10(Math.max(1e-4, max)))],
};
const LATENCY_AXIS = {
  splits: (_plot, _axis, _min, max) =>
    [1e-6, 1e-5, 1e-4, 1e-3, 0.01, 0.1, 1, 10, 100].filter(tick => tick < max * 1.01),
  filter: (_plot, ticks) => ticks,
};

// `scope` says how several servers are combined. The y axis reaches at least `floor`, and `steps` are its possible
// tick distances. A series has a label and a function of the servers' values. `covers` is "masters" if the chart leaves
// out the replicas.
const CHARTS = [
  { title: "Commands", scope: "without replication", unit: format.rate, floor: 10, series: [["all", commands]] },
  {
    title: "Latency",
    scope: "slowest server",
    unit: format.duration,
    isLogarithmic: true,
    series: [
      ["p50", highest("p50")],
      ["p99", highest("p99")],
      ["p99.9", highest("p999")],
      ["max", highest("slowest")],
    ],
  },
  { title: "Hit rate", scope: "all lookups", unit: format.percent, ceiling: 100, series: [["hits", hitRate]] },
  {
    title: "Memory",
    scope: "total of the masters",
    covers: "masters",
    unit: format.bytes,
    floor: 1024,
    steps: BINARY_STEPS,
    series: [
      ["used", memory],
      ["maxmemory", maxmemory, { isLimit: true }],
    ],
  },
  {
    title: "Evictions",
    scope: "total",
    unit: format.rate,
    floor: 2,
    series: [
      ["evicted", total("evicted")],
      ["expired", total("expired")],
    ],
  },
  {
    title: "Network",
    scope: "total",
    unit: format.byteRate,
    floor: 1024,
    steps: BINARY_STEPS,
    series: [
      ["out", total("output")],
      ["in", total("input")],
    ],
  },
  {
    title: "Replication lag",
    scope: "slowest replica",
    unit: format.duration,
    floor: 2,
    steps: WHOLE_STEPS,
    series: [["lag", highest("lag")]],
  },
  {
    title: "Clients",
    scope: "total",
    unit: format.count,
    floor: 2,
    steps: WHOLE_STEPS,
    series: [
      ["connected", total("clients")],
      ["blocked", total("blocked")],
    ],
  },
  {
    title: "CPU",
    scope: "busiest server",
    unit: format.percent,
    floor: 10,
    series: [
      ["main thread", highest("busy")],
      ["process", highest("cpu")],
    ],
  },
  {
    title: "Fragmentation",
    scope: "all servers",
    unit: format.ratio,
    floor: 2,
    series: [
      ["RSS", ratio("rss", "memory")],
      ["allocator", ratio("active", "allocated")],
    ],
  },
];

// Returns a colour of the style sheet. The charts call this when they draw, so they follow the colour scheme.
const colour = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

class Chart {
  events = [];
  // The rounds of the plotted values, or none if a single server is selected.
  rounds = [];
  isHovered = false;

  // Inserts the chart into the page before the element `next`.
  constructor(spec, next) {
    this.spec = spec;
    this.covers = spec.covers ?? "servers";
    this.scope = el("span.muted");
    this.legend = el("ul.legend");
    this.area = el("div.plot", { role: "img", "aria-label": `Chart: ${spec.title}` });
    next.before(el("figure.card.chart", el("header", el("h3", spec.title), this.scope), this.legend, this.area));
    this.plot = new uPlot(this.options(), [[], ...spec.series.map(() => [])], this.area);
    new ResizeObserver(() => this.plot.setSize({ width: this.area.clientWidth, height: HEIGHT })).observe(this.area);
    this.plot.over.addEventListener("mouseenter", () => {
      this.isHovered = true;
    });
    this.plot.over.addEventListener("mouseleave", () => {
      this.isHovered = false;
      byId("tooltip").hidden = true;
    });
  }

  options() {
    const { unit, floor, ceiling, steps, isLogarithmic, series } = this.spec;
    const axis = { stroke: () => colour("muted"), font: `11px ${colour("font")}`, ticks: { show: false }, gap: 6 };
    return {
      width: this.area.clientWidth,
      height: HEIGHT,
      padding: [8, 6, 0, 0],
      legend: { show: false },
      cursor: {
        y: false,
        sync: { key: "time" },
        drag: { x: false },
        bind: { dblclick: () => null },
        points: { size: 7 },
      },
      scales: {
        y: isLogarithmic ? LATENCY_SCALE : { range: (_plot, _min, max) => [0, ceiling ?? Math.max(floor, max * 1.1)] },
      },
      axes: [
        { ...axis, size: 24, space: 64, incrs: TIME_STEPS, grid: { show: false }, values: timeLabels },
        {
          ...axis,
          size: AXIS_WIDTH,
          space: 28,
          ...(steps && { incrs: steps }),
          ...(isLogarithmic && LATENCY_AXIS),
          grid: { stroke: () => colour("grid"), width: 1 },
          values: (_plot, ticks) => ticks.map(tick => (tick ? unit(tick) : "0")),
        },
      ],
      series: [
        {},
        ...series.map(([label, , { isLimit } = {}], index) => ({
          label,
          width: 1.5,
          stroke: () => colour(this.colourName(index)),
          fill: index === 0 ? () => `${colour("series-0")}1a` : undefined,
          dash: isLimit ? [5, 4] : undefined,
          points: { show: false, filter: isolatedPoints, size: 5, fill: () => colour(this.colourName(index)) },
        })),
      ],
      hooks: {
        drawClear: [() => this.shadeIncompleteRounds()],
        draw: [() => this.drawEvents()],
        setCursor: [() => this.showValues()],
      },
    };
  }

  colourName(index) {
    return this.spec.series[index][2]?.isLimit ? "muted" : `series-${index}`;
  }

  update({ times, values, rounds, events, min, max, isCombined }) {
    this.events = events;
    this.rounds = rounds;
    this.isCombined = isCombined;
    const columns = this.spec.series.map(([, measure]) => values.map(measure));
    this.area.classList.toggle(
      "no-data",
      columns.every(column => column.every(value => value === null)),
    );
    this.plot.batch(() => {
      this.plot.setData([times, ...columns], false);
      this.plot.setScale("x", { min, max });
    });
    this.showValues();
  }

  // Shades the periods in which a monitored server is missing from the values, so that a dip is not taken as measured.
  shadeIncompleteRounds() {
    if (!this.rounds.length) return;
    const { ctx, bbox } = this.plot;
    const x = round => Math.round(Math.max(bbox.left, this.plot.valToPos(round.time, "x", true)));
    ctx.save();
    ctx.beginPath();
    this.rounds.forEach((round, index) => {
      if (!isIncomplete(round, this.covers)) return;
      const [left, right] = [index - 1, index + 1].map(near => x(this.rounds[near] ?? round));
      ctx.rect(left, bbox.top, Math.max(1, right - left), bbox.height);
    });
    ctx.fillStyle = colour("warning");
    ctx.globalAlpha = 0.14;
    ctx.fill();
    ctx.restore();
  }

  // Draws a mark at the top of the plot for each event, and a vertical line unless the event is routine.
  drawEvents() {
    const { ctx, bbox } = this.plot,
      pixel = uPlot.pxRatio;
    const isFailover = event => event.tone === "failover";
    ctx.save();
    ctx.lineWidth = pixel;
    // Failovers are drawn last, so that the events around them do not hide them.
    for (const event of [...this.events].sort((a, b) => isFailover(a) - isFailover(b))) {
      const x = Math.round(this.plot.valToPos(event.time, "x", true));
      ctx.fillStyle = colour(event.tone);
      ctx.globalAlpha = isFailover(event) ? 0.9 : 0.25;
      if (event.tone !== "routine") ctx.fillRect(x, bbox.top, pixel, bbox.height);
      ctx.globalAlpha = 1;
      ctx.beginPath();
      ctx.arc(x + pixel / 2, bbox.top - 3 * pixel, (isFailover(event) ? 3.5 : 2.5) * pixel, 0, 2 * Math.PI);
      ctx.fill();
    }
    ctx.restore();
  }

  // Shows the values at the cursor or, without a cursor, the latest values.
  showValues() {
    if (!this.plot) return;
    const {
      cursor,
      data: [times, ...columns],
    } = this.plot;
    const hasCursor = cursor.left >= 0 && times[cursor.idx] !== undefined;
    const at = hasCursor ? cursor.idx : times.length - 1;
    const entries = () =>
      this.spec.series.map(([label], index) =>
        el(
          "li",
          columns.length > 1 && [
            el("span.swatch", { style: { "--colour": `var(--${this.colourName(index)})` } }),
            el("span.muted", label),
          ],
          el("strong", this.spec.unit(columns[index][at])),
        ),
      );
    const included = this.rounds[at] && shortfall(this.rounds[at], this.covers);
    patch(this.scope, included ? el("span.partial", `only ${included}`) : this.isCombined && this.spec.scope);
    patch(this.legend, entries());
    patch(byId("cursor"), hasCursor && `Values at ${format.clock(times[at])}`);
    if (hasCursor && this.isHovered) this.showTooltip(times[at], entries());
  }

  showTooltip(time, entries) {
    const { cursor, over } = this.plot,
      tooltip = byId("tooltip");
    const isNear = event => Math.abs(this.plot.valToPos(event.time, "x") - cursor.left) <= EVENT_REACH;
    const events = this.events
      .filter(isNear)
      .slice(-TOOLTIP_EVENTS_MAX)
      .map(event => el("li", el(`span.dot.${event.tone}`), event.title, el("span.muted", event.server)));
    patch(
      tooltip,
      el("time.muted", format.clock(time)),
      el("ul", entries),
      events.length > 0 && el("ul.events", events),
    );
    tooltip.hidden = false;
    const box = over.getBoundingClientRect(),
      x = box.left + cursor.left;
    const fitsRight = x + 12 + tooltip.offsetWidth < document.documentElement.clientWidth;
    tooltip.style.left = `${fitsRight ? x + 12 : Math.max(0, x - 12 - tooltip.offsetWidth)}px`;
    tooltip.style.top = `${box.top + scrollY}px`;
  }
}

// Returns the indexes of the values that no visible line connects to another value.
function isolatedPoints(plot, series) {
  const [times, values] = [plot.data[0], plot.data[series]];
  const x = index => plot.valToPos(times[index], "x");
  const isolated = [];
  let piece = [];
  for (let index = 0; index <= values.length; index++) {
    if (typeof values[index] === "number") {
      piece.push(index);
    } else if (piece.length) {
      if (x(piece[0]) >= 0 && x(piece.at(-1)) - x(piece[0]) < LINE_WIDTH_MIN) isolated.push(...piece);
      piece = [];
    }
  }
  return isolated.length ? isolated : null;
}

// Omits a label that the right edge would cut off.
function timeLabels(plot, ticks, _axis, _space, step) {
  const fits = tick => plot.valToPos(tick, "x") < plot.bbox.width / uPlot.pxRatio - (step < 60 ? 20 : 10);
  return ticks.map(tick => (fits(tick) ? format.clock(tick).slice(0, step < 60 ? 8 : 5) : null));
}

let charts = null;

// Shows the last `range` seconds of the selected server, or of all servers.
export function renderCharts({ overview }, history, selected, range) {
  charts ??= CHARTS.map(spec => new Chart(spec, byId("commands")));
  const max = history.lastMs / 1000;
  const min = Math.max(max - range, Math.min(history.rounds[0].time, max - RANGE_MIN_S));
  // One earlier round lets the lines begin at the left edge.
  const rounds = history.since(min - overview.interval);
  const view = {
    min,
    max,
    rounds: selected ? [] : rounds,
    times: rounds.map(round => round.time),
    values: rounds.map(({ servers }) => (selected ? [servers.get(selected) ?? {}] : [...servers.values()])),
    // A failover also concerns the old master and the other replicas.
    events: overview.events.filter(
      ({ time, server, tone }) => time >= min && (!selected || !server || server === selected || tone === "failover"),
    ),
    isCombined: !selected && rounds.some(round => round.servers.size > 1),
  };
  for (const chart of charts) chart.update(view);
}
