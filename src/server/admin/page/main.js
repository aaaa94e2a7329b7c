// Chooses the screen by the address, and keeps it up to date.
//
// A screen is a function from the address's query to { title, tab, controls, load }. Its `controls` are drawn
// once. `load({ status, config })` gives its content, again at each refresh. Events only start a refresh: the
// gate counts and sorts, so a flood of refusals doesn't give the page more to draw.

import { adminToken, follow, get } from "./api.js";
import { el, fill, find, update } from "./dom.js";
import { fenceScreen } from "./fence.js";
import { fencesScreen } from "./fences.js";
import { badge, code, empty, field, form, hint, notice, setClock, time } from "./parts.js";
import { refusalsScreen } from "./refusals.js";
import { rulesScreen } from "./rules.js";
import { alerts, systemScreen } from "./system.js";
import { trafficScreen } from "./traffic.js";

const SCREENS = new Map([
  ["refusals", refusalsScreen],
  ["traffic", trafficScreen],
  ["fences", fencesScreen],
  ["fence", fenceScreen],
  ["rules", rulesScreen],
  ["system", systemScreen],
]);
const REST_MS_MIN = 1000;
const REST_MS_MAX = 5000;
const TICK_MS = 250;

/** Null while the page asks for the token. */
let screen = null;
/** The latest refresh. Answers to earlier ones are dropped. */
let latest = {};
let stream = null;
let isStreaming = false;
let hasNews = false;
let isPaused = false;

function navigate() {
  const [, name, query] = location.hash.match(/^#?([^?]*)(.*)/);
  const focusedId = find("#controls :focus")?.id;
  screen = (SCREENS.get(name) ?? refusalsScreen)(Object.fromEntries(new URLSearchParams(query)));
  drawFrame(screen);
  fill(find("#content"), empty("Loading…"));
  (document.getElementById(focusedId) ?? find("h1")).focus();
  refresh();
}

function drawFrame({ title, tab, controls }) {
  find("dialog").close();
  fill(find("#toast"));
  fill(find("h1"), title);
  fill(find("#controls"), controls);
  document.title = `${find("h1").textContent} · fencegate`;
  for (const link of find("nav").children) {
    if (link.hash === `#${tab}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  find("#session").hidden = !screen;
  find("#sign-out").hidden = !adminToken.get();
}

addEventListener("needs-token", () => {
  document.querySelector("dialog[open]")?.close();
  askForToken();
});

async function refresh() {
  if (!screen) return;
  const mine = (latest = { began: performance.now() });
  hasNews = false;
  const loaded = await load(screen).catch((error) => ({ error }));
  if (mine !== latest) return;
  if (loaded.error?.status === 401) return askForToken();
  if (loaded.error) drawFailure(loaded.error);
  else draw(loaded);
  mine.ended = performance.now();
}

async function load(shown) {
  const [status, config] = await Promise.all([get("status"), get("config")]);
  setClock(status.now);
  // The alerts matter most when a screen can't be loaded, for example while the store is unreachable.
  const content = await shown.load({ status, config }).catch((error) => notice("warn", error.message));
  return { status, config, content };
}

function draw({ status, config, content }) {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  update(find("#alerts"), alerts(status, config));
  update(find("#content"), content);
  update(find("footer"), "Updated at ", time(status.now), `. Times are in ${zone}. This gate started at `,
    time(status.started_at), "; the log has earlier refusals and hand-overs.");
  if (isPaused) update(find("#live"), badge("warn", "Paused"));
  else update(find("#live"), isStreaming ? badge("good", "Live") : badge("plain", "Every 5 s"));
}

function drawFailure(error) {
  update(find("#alerts"), notice("bad", error.message, " The data below may be out of date."));
  update(find("#live"), badge("bad", "Offline"));
}

function askForToken() {
  fill(find("#alerts"), adminToken.get() && notice("bad", "The gate didn't accept this token."));
  adminToken.forget();
  [screen, latest] = [null, {}];
  const signIn = ({ token }) => {
    adminToken.set(token.trim());
    navigate();
  };
  const controls = form({ class: "sign-in" }, signIn,
    hint("The token is in the file that ", code("admin.token_file"), " names. Only this tab remembers it."),
    field("Admin token", el("input", { type: "password", name: "token", required: true })),
    el("button", { class: "primary" }, "Sign in"));
  drawFrame({ title: "Sign in", controls });
  for (const place of ["#content", "footer", "dialog"]) fill(find(place));
  find("input").focus();
}

function tick() {
  // A hidden tab gives its stream back: a browser has only six connections to one address.
  const isWatched = screen !== null && !isPaused && !document.hidden;
  setStream(isWatched);
  if (!isWatched || !latest.ended) return;
  // A gate that answers slowly is asked less often.
  const rest = Math.max(hasNews ? REST_MS_MIN : REST_MS_MAX, 4 * (latest.ended - latest.began));
  if (performance.now() - latest.ended >= Math.min(rest, 3 * REST_MS_MAX)) refresh();
}

function setStream(isWanted) {
  if (isWanted === (stream !== null)) return;
  stream?.abort();
  stream = isWanted ? new AbortController() : null;
  if (stream) follow(stream.signal, (isOpen) => ([isStreaming, hasNews] = [isOpen, true]));
}

find("#pause").onclick = () => {
  isPaused = !isPaused;
  fill(find("#pause"), isPaused ? "Resume" : "Pause");
  refresh();
};
find("#sign-out").onclick = () => {
  adminToken.forget();
  askForToken();
};
addEventListener("hashchange", navigate);
addEventListener("refresh", refresh);
setInterval(tick, TICK_MS);
navigate();
tick();
