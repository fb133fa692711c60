// Starts the console, and draws what all views share: navigation, the attestation strip and the health banner.

import * as admin from "./admin.js";
import { HAS_CHOICE, IN_LAB, post } from "./api.js";
import * as attestation from "./attestation.js";
import * as dom from "./dom.js";
import { assess, clusterTrust, homeProblem } from "./health.js";
import * as keys from "./keys.js";
import * as ledger from "./ledger.js";
import * as overview from "./overview.js";
import { actAs, refresh, startPolling } from "./poll.js";
import { initSession, renderSession, reportFailure } from "./session.js";
import { onChange, state } from "./state.js";
import * as timeline from "./timeline.js";

const { byId, field, html, show } = dom;
const VIEWS = new Map(Object.entries({ overview, timeline, attestation, ledger, keys, admin }));
const EXPERIMENTS = "/lab/experiments.js";
const FAVICON_COLOURS = {
  ok: "1a9b57",
  warn: "e8a013",
  bad: "d92d32",
  info: "4666f0",
  rejected: "9340d9",
  neutral: "7a8194",
};

/** What the experiment controls of `synod up` get from the console. */
export const host = { dom, state, post, refresh, onChange, reportFailure };

/** A member chooses its own address, so only a plain web origin becomes a link. @param {[number, string]} member */
function consoleLink([id, address]) {
  const url = address.includes("://") ? address : `http://${address}`;
  if (id === state.status?.token_id || !/^https?:\/\//.test(url) || !URL.canParse(url)) return null;
  const { origin, host: name } = new URL(url);
  return html("a", { href: `${origin}/`, rel: "noreferrer" }, `Open node ${id} (${name})`);
}

function renderHealth() {
  const { name, tone, icon, sentence, detail } = assess(state);
  byId("health").className = tone;
  document.body.dataset.health = name;
  byId("health-icon").setAttribute("href", `#i-${icon}`);
  show("sentence", sentence);
  show("remedy", detail, ...(name === "unreachable" && !IN_LAB ? [...state.addresses].map(consoleLink) : []));
  const dot = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 8 8"><circle cx="4" cy="4" r="3.5" fill="#${FAVICON_COLOURS[tone]}"/></svg>`;
  const favicon = `data:image/svg+xml,${encodeURIComponent(dot)}`;
  if (byId("favicon").getAttribute("href") !== favicon) byId("favicon").setAttribute("href", favicon);
  const [word, meaning] = clusterTrust(state);
  byId("trust").dataset.trust = word;
  show("trust", html("b", {}, word), " ", html("span", {}, meaning));
  document.title = `${word} · ${name} · Synod${state.home && !IN_LAB ? ` node ${state.home}` : ""}`;
}

function renderHome() {
  if (!HAS_CHOICE) return show("who", state.home > 0 && `Node ${state.home}`);
  const known = state.lab?.nodes.map(node => node.id) ?? state.members.map(member => member.token_id);
  if (!state.lab && !state.status) return;
  const ids = new Set([...known, state.home]);
  show("home", ...[...ids].map(id => html("option", { value: id }, `Act as node ${id}`)));
  byId("home").hidden = false;
  field("home").value = String(state.home);
}

/** Marks each panel that shows the data of the page's own node, while that node may be behind. */
function renderStaleMarks() {
  const problem = homeProblem(state);
  for (const mark of document.querySelectorAll(".stale")) {
    dom.patch(mark, problem && html("span", { class: "pill warn", title: `Node ${state.home} ${problem}` }, "Out of date"));
  }
}

/** The choice of a node is part of the address, so that it survives a reload. */
function initHome() {
  const chosen = /^[1-9]\d*$/.exec(new URLSearchParams(location.search).get("node") ?? "");
  if (HAS_CHOICE) state.home = Number(chosen ?? (IN_LAB ? 1 : 0));
  byId("home").addEventListener("change", () => {
    actAs(Number(field("home").value));
    history.replaceState(null, "", `?node=${state.home}${location.hash}`);
  });
}

function render() {
  const current = VIEWS.has(location.hash.slice(1)) ? location.hash.slice(1) : "overview";
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.getAttribute("href") === `#${current}` ? "page" : null;
  }
  for (const name of VIEWS.keys()) byId(`view-${name}`).hidden = name !== current;
  renderHealth();
  renderHome();
  renderStaleMarks();
  renderSession();
  VIEWS.get(current)?.render();
}

function initTheme() {
  const root = document.documentElement;
  // A browser that blocks site data throws on any access to localStorage. The choice then lasts until a reload.
  /** @param {() => void} access */
  const withStorage = access =>
    Promise.resolve()
      .then(access)
      .catch(() => {});
  void withStorage(() => (root.dataset.theme = localStorage.getItem("theme") ?? ""));
  byId("theme").addEventListener("click", () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    const wanted = (root.dataset.theme || system) === "dark" ? "light" : "dark";
    const theme = wanted === system ? "" : wanted;
    root.dataset.theme = theme;
    void withStorage(() => localStorage.setItem("theme", theme));
  });
}

dom.ignoreRepeatedPresses();
initTheme();
initHome();
initSession();
for (const view of VIEWS.values()) view.init();
addEventListener("hashchange", render);
addEventListener("resize", render);
onChange(render);
render();
startPolling();
if (IN_LAB) (await import(EXPERIMENTS)).mount(host);
