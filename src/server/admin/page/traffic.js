// The screen "Traffic": the kinds of requests that the listeners have seen, and what enforcing would do with them.

import { get, post } from "./api.js";
import { el } from "./dom.js";
import {
  ago, badge, button, code, counted, duration, empty, hint, link, notice, number, requestRefresh, searchForm, section,
  small, strong, table, toast,
} from "./parts.js";

/** @typedef {Record<string, string>} Query */
/**
 * @typedef {object} Kind
 * @property {Record<string, string> | null} request
 * @property {string | null} rule
 * @property {boolean} write
 * @property {boolean} token
 * @property {"admit" | "pass" | "refuse"} enforcing
 * @property {string | null} reason
 * @property {boolean} forwarded
 * @property {number} count
 * @property {string} last_client
 * @property {string} last_at
 */
/** @typedef {{ name: string, seconds: number, settle_after_ms: number, slowest_write_ms: number | null, kinds: Kind[] }} Listener */
/** @typedef {{ ready: boolean, obstacles: string[], warnings: string[], unjudged: string[], listeners: Listener[] }} Report */

const ROWS_MAX = 50;

/** @param {Query} query */
export function trafficScreen(query) {
  return {
    title: "Traffic",
    tab: "traffic",
    controls: [
      hint("The requests that this gate has observed, refused or left unmatched. Those that differ only in their ids share a row."),
      searchForm("traffic", query, "Request, rule, reason or last client"),
    ],
    load: () => loadTraffic(query),
  };
}

/** @param {Query} query */
async function loadTraffic(query) {
  /** @type {Report} */
  const report = await get("traffic");
  return [
    verdict(report),
    report.warnings.map((warning) => notice("warn", warning)),
    report.listeners.filter(isBusy).map((listener) => listenerSection(listener, query)),
    idleListeners(report.listeners.filter((listener) => !isBusy(listener))),
    section("This report can't judge", el("ul", {}, report.unjudged.map((text) => el("li", {}, text))),
      hint("A reload that changes a listener begins a new report. ", code("fencegate traffic"), " joins the reports of several gates."),
      button("Begin a new report", reset)),
  ];
}

/** @param {Report} report */
function verdict({ ready, obstacles }) {
  if (ready) {
    return notice("good", strong("Ready to enforce."),
      " Writes with tokens have come, and enforcing refuses nothing but stale tokens.");
  }
  return el("div", { class: "notice bad" }, strong("Not ready to enforce."),
    el("ul", {}, obstacles.map((text) => el("li", {}, withCommands(text)))));
}

/** The gate puts commands between backticks. @param {string} text */
const withCommands = (text) => text.split("`").map((part, at) => (at % 2 === 1 ? code(part) : part));

/** @param {Listener} listener */
const isBusy = (listener) => listener.kinds.length > 0 || listener.slowest_write_ms !== null;
/** @param {number} seconds */
const timeSpan = (seconds) => (seconds < 2 ? `${seconds} s` : duration(seconds * 1000));

/** @param {Listener[]} listeners */
function idleListeners(listeners) {
  const names = listeners.map((listener, at) => [at > 0 && ", ", code(listener.name)]);
  const seconds = Math.min(...listeners.map((listener) => listener.seconds));
  return listeners.length > 0 &&
    empty(`In the last ${timeSpan(seconds)}, no request was observed, refused or left unmatched at `, names, ".");
}

/** @param {Listener} listener @param {Query} query */
function listenerSection(listener, query) {
  const search = query.search?.toLowerCase() ?? "";
  const found = listener.kinds.filter((kind) =>
    [requestText(kind), kind.rule, kind.reason, kind.last_client].some((text) => text?.toLowerCase().includes(search)));
  const shown = "all" in query ? found : found.slice(0, ROWS_MAX);
  const slowest = listener.slowest_write_ms === null ? "none was timed" : duration(listener.slowest_write_ms);
  return section(`Listener ${listener.name}`,
    hint(`In the last ${timeSpan(listener.seconds)}: ${counted(listener.kinds.length, "kind")}. `,
      `Slowest write: ${slowest}; `, code("settle_after"), `: ${duration(listener.settle_after_ms)}.`),
    shown.length < found.length &&
      hint(`The first ${shown.length} of ${number(found.length)} rows are shown. `, link("traffic", { ...query, all: "" }, "Show all")),
    shown.length > 0 ? kindsTable(listener, shown) :
      empty(search ? "No kind of request fits this search." : "No request was observed, refused or left unmatched."));
}

/** @param {Listener} listener @param {Kind[]} kinds */
function kindsTable(listener, kinds) {
  /** @param {Kind} kind */
  const keyOf = (kind) => JSON.stringify([kind.request, kind.rule, kind.write, kind.token, kind.reason, kind.forwarded]);
  /** @type {[string, (kind: Kind) => unknown, string?][]} */
  const columns = [
    ["Request", (kind) => (requestText(kind) ? code(requestText(kind)) : "A connection")],
    ["Count", (kind) => number(kind.count), "number"],
    ["Rule", (kind) => (kind.rule === null ? "No rule" : code(kind.rule))],
    ["Enforcing", (kind) => enforcing(kind, listener)],
    ["Last client", (kind) => [code(kind.last_client), small(ago(kind.last_at))]],
  ];
  return el("div", { class: "traffic" }, table(`Traffic of ${listener.name}`, kinds, keyOf, columns));
}

/** @param {Kind} kind */
function requestText({ request }) {
  if (request === null) return "";
  if ("database" in request) return `database=${request.database} user=${request.user}`;
  return [request.method ?? request.command, request.path ?? request.key].filter(Boolean).join(" ");
}

/** @param {Kind} kind @param {Listener} listener */
function enforcing({ enforcing, reason, forwarded, write, rule }, listener) {
  if (enforcing === "admit") return badge("good", "admits its token");
  if (enforcing === "pass") return write ? badge("warn", "passes without a fence") : badge("plain", "passes as a read");
  return [
    badge(reason === "stale-token" ? "warn" : "bad", `${forwarded ? "would refuse" : "has refused"}: ${reason}`),
    small(link("refusals", { listener: listener.name, rule: rule ?? "", search: reason }, "Latest of these refusals")),
  ];
}

async function reset() {
  if (!confirm("Forget what this gate has counted, for all listeners?")) return;
  await post("traffic/reset").then(requestRefresh, (error) => toast(error.message));
}
