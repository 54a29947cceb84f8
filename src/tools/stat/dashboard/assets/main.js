// Polls redis-stat for its state, and renders the page after each change of the state or of the user's selection.

import { renderCharts } from "./charts.js";
import { byId, el, patch } from "./dom.js";
import * as format from "./format.js";
import { History } from "./history.js";
import { renderMemory } from "./memory.js";
import { renderStatus } from "./status.js";
import { renderTables } from "./tables.js";
import { renderTimeline } from "./timeline.js";
import { renderTopology } from "./topology.js";

const REQUEST_TIMEOUT_MS = 10000;
const POLL_MIN_MS = 500;
const POLL_MAX_MS = 2000;

const history = new History();
let state = null;
// The browser's time at which the state last advanced.
let advancedAt = 0;
// The server that the charts and tables show, or "" for all.
let selected = "";
let range = 300;

function render() {
  if (!state) return;
  const names = state.servers.map(server => server.server);
  if (!names.includes(selected)) selected = "";
  byId("main").hidden = false;
  patch(
    byId("server"),
    el("option", { value: "" }, "All servers"),
    names.map(name => el("option", { value: name }, name)),
  );
  byId("server").value = selected;
  byId("server").hidden = names.length < 2;
  renderStatus(state, history);
  renderTopology(state, history, selected);
  renderTimeline(state);
  renderCharts(state, history, selected, range);
  renderMemory(state, selected);
  renderTables(state, history, selected);
}

// Says whether the page is current. `problem` is the reason why it is not, or null.
function showConnection(problem) {
  const time = state && format.moment(state.overview.time);
  const [tone, label] = problem ? ["critical", "Offline"] : ["healthy", `Live · ${time}`];
  patch(byId("connection"), el(`span.dot.${tone}`), label);
  patch(byId("outdated"), problem, time && ` This page shows the state at ${time}.`);
  byId("outdated").hidden = !problem;
  byId("main").classList.toggle("outdated", Boolean(problem));
  if (problem) document.title = "Offline · redis-stat";
}

function showLogin(hasToken) {
  patch(byId("login-title"), hasToken ? "This token is wrong" : "A token is required");
  patch(byId("connection"));
  byId("main").hidden = byId("outdated").hidden = true;
  byId("login").hidden = false;
  byId("token").focus();
}

function receive(update) {
  state = update;
  if (update.history.length) advancedAt = Date.now();
  history.append(update.history, update.overview.series);
  render();
  const isStalled = Date.now() - advancedAt > 1000 * Math.max(15, 3 * update.overview.interval);
  showConnection(isStalled ? "redis-stat has stopped sampling." : null);
}

async function poll() {
  const token = sessionStorage.getItem("token");
  let update = null;
  try {
    const response = await fetch(`state?after=${history.lastMs}`, {
      headers: token ? { Authorization: `Bearer ${token}` } : {},
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    if (response.status === 401) return showLogin(Boolean(token));
    update = await response.json();
  } catch {
    showConnection("redis-stat does not respond.");
  }
  setTimeout(poll, Math.min(POLL_MAX_MS, Math.max(POLL_MIN_MS, 1000 * (state?.overview.interval ?? 0))));
  if (update) receive(update);
}

byId("login").addEventListener("submit", event => {
  event.preventDefault();
  // A header value must be ASCII, as every valid token is.
  sessionStorage.setItem(
    "token",
    byId("token")
      .value.trim()
      .replace(/[^!-~]/g, "?"),
  );
  byId("login").hidden = true;
  poll();
});

byId("server").addEventListener("change", event => {
  selected = event.target.value;
  render();
});

byId("topology").addEventListener("click", event => {
  const name = event.target.closest("[data-server]")?.dataset.server;
  if (name === undefined) return;
  selected = name === selected ? "" : name;
  render();
});

for (const button of byId("ranges").children) {
  button.addEventListener("click", () => {
    for (const other of byId("ranges").children) other.setAttribute("aria-pressed", other === button);
    range = Number(button.value);
    render();
  });
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", render);

// The token is passed in the URL fragment, which browsers do not send to the server.
if (location.hash.length > 1) {
  sessionStorage.setItem("token", decodeURIComponent(location.hash.slice(1)));
  window.history.replaceState(null, "", location.pathname);
}
poll();
