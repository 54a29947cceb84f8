// Polls redis-stat for its state, and renders the page after each change of the state or of the user's selection.

import { renderCharts } from "./charts.js";
import { byId, el, patch } from "./dom.js";
import * as format from "./format.js";
import { History } from "./history.js";
import { renderMemory } from "./memory.js";
import { renderStalls } from "./stalls.js";
import { renderStatus } from "./status.js";
import { renderTables } from "./tables.js";
import { renderTimeline } from "./timeline.js";
import { renderTopology } from "./topology.js";

const REQUEST_TIMEOUT_MS = 10000;
const POLL_MIN_MS = 500;
const POLL_MAX_MS = 2000;

let history = new History();
let state = null;
// The browser's time at which the state last advanced.
let advancedAt = 0;
// The server that the charts and tables show, or "" for all.
let selected = "";
let range = 300;
// The number of the latest request. The answer to an earlier one, which had another token, is ignored.
let lastRequest = 0;
let timer;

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
  renderStalls(state, selected);
  renderCharts(state, history, selected, range);
  renderMemory(state, history, selected);
  renderTables(state, history, selected);
}

// Says whether the page is current. `problem` is the reason why it is not, or null.
function showConnection(problem) {
  const time = state && format.moment(state.overview.time);
  const isMeasured = state?.servers.some(server => server.answers);
  const current = isMeasured ? ["healthy", `Live · ${time}`] : ["warning", `No data · ${time}`];
  const [tone, label] = problem ? ["critical", "Offline"] : current;
  patch(byId("connection"), el(`span.dot.${tone}`), label);
  patch(byId("outdated"), problem, time && ` This page shows the state at ${time}.`);
  byId("outdated").hidden = !problem;
  byId("main").classList.toggle("outdated", Boolean(problem));
  if (problem) document.title = "Offline · redis-stat";
}

function showLogin(hasToken) {
  patch(byId("login-title"), hasToken ? "This token is wrong" : "A token is required");
  patch(byId("connection"));
  patch(byId("deployment"));
  document.title = "redis-stat";
  byId("main").hidden = byId("outdated").hidden = true;
  byId("login").hidden = false;
  byId("token").focus();
}

function receive(update) {
  // After a restart, redis-stat may monitor other servers. The next request fetches its whole history.
  if (state && state.overview.run_id !== update.overview.run_id) {
    [state, history] = [null, new History()];
    return poll();
  }
  state = update;
  if (update.history.length) advancedAt = Date.now();
  history.append(update.history, update.overview);
  render();
  const isStalled = Date.now() - advancedAt > 1000 * Math.max(15, 3 * update.overview.interval);
  showConnection(isStalled ? "redis-stat has stopped sampling." : null);
}

async function poll() {
  clearTimeout(timer);
  const request = ++lastRequest;
  const token = sessionStorage.getItem("token");
  // This stays undefined after a failure. redis-stat sends null before its first round.
  let update;
  let status;
  try {
    const response = await fetch(`state?after=${history.lastMs}`, {
      headers: token ? { Authorization: `Bearer ${token}` } : {},
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    status = response.status;
    if (response.ok) update = await response.json();
  } catch {
    status = undefined;
  }
  if (request !== lastRequest) return;
  if (status === 401) return showLogin(Boolean(token));
  timer = setTimeout(poll, Math.min(POLL_MAX_MS, Math.max(POLL_MIN_MS, 1000 * (state?.overview.interval ?? 0))));
  if (update) receive(update);
  if (update === undefined) {
    showConnection(status ? `Requests fail with HTTP status ${status}.` : "redis-stat does not respond.");
  }
}

function logIn(token) {
  // A header value must be ASCII, as every valid token is.
  sessionStorage.setItem("token", token.trim().replace(/[^!-~]/g, "?"));
  byId("login").hidden = true;
  poll();
}

// The token is passed in the URL fragment, which browsers do not send to the server.
function logInFromAddress() {
  const fragment = location.hash.slice(1);
  if (!fragment) return poll();
  window.history.replaceState(null, "", location.pathname);
  // `decodeURIComponent` would throw an exception for a token with a percent sign.
  logIn(fragment.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(Number.parseInt(hex, 16))));
}

byId("login").addEventListener("submit", event => {
  event.preventDefault();
  logIn(byId("token").value);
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

// A browser does not load the page again if only the fragment changes.
addEventListener("hashchange", logInFromAddress);
logInFromAddress();
