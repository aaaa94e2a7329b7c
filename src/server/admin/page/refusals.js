// The screen "Refusals": which clients were refused, why, and which holder overtook them.

import { get } from "./api.js";
import { el, find } from "./dom.js";
import { explainRefusal } from "./explain.js";
import {
  actor, ageMs, ago, badge, button, code, counted, empty, fenceLink, hint, link, number, openDialog, raiserDetails,
  row, says, searchForm, small, table, time, toast,
} from "./parts.js";
import { curl, explainCommand, hasCurl, isKnown, listenerOf, requestText } from "./request.js";

const ROWS_MAX = 50;
const ONGOING_MS = 10_000;

export function refusalsScreen(query) {
  const filters = ["client", "listener", "rule"].filter((name) => name in query);
  return {
    title: "Refusals",
    tab: "refusals",
    controls: [
      hint("The requests that the gate refused or couldn't complete, the latest first. Repetitions share a row."),
      searchForm("refusals", query, "Client, resource, path, token or reason", modeChoice(query)),
      filters.length > 0 &&
        hint("Only", filters.map((name) => [` ${name} `, code(query[name] || "(none)")]), ". ", link("refusals", {}, "Show all")),
    ],
    load: ({ config }) => loadRefusals(query, config),
  };
}

function modeChoice({ observed = "" }) {
  const modes = [["", "Refused and observed"], ["false", "Only refused"], ["true", "Only observed"]];
  const onchange = (event) => event.target.form.requestSubmit();
  return el("select", { id: "observed", name: "observed", "aria-label": "Kind of refusal", onchange },
    modes.map(([value, text]) => el("option", { value, selected: value === observed }, text)));
}

export async function loadRefusals(query, config) {
  const { refusals, total } = await get("refusals", { ...query, limit: ROWS_MAX });
  if (total === 0) {
    const isFiltered = Object.keys(query).length > 0;
    return empty(isFiltered ? "This gate remembers no such refusal." : "No request was refused since this gate started.");
  }
  return el("div", { class: "refusals" },
    total > refusals.length &&
      hint(`${refusals.length} of ${number(total)} rows are shown. Search, or choose a client, to see others.`),
    table("Refusals", refusals.sort(steadyOrder), (one) => one.id, [
      ["When", when],
      ["Client", client],
      ["Request", request],
      ["Reason", reason],
      ["Token", (one) => one.token && [code(one.token), one.highest && small("highest ", code(one.highest))]],
      ["Overtaken by", raiser],
      ["Actions", (one) => actions(one, listenerOf(one, config))],
    ]));
}

/** Refusals that still repeat are ordered by their start, so that they don't swap places at each refresh. */
function steadyOrder(a, b) {
  const age = (one) => Math.max(ageMs(one.last_at), ONGOING_MS);
  return age(a) - age(b) || b.first_at.localeCompare(a.first_at);
}

function when({ count, first_at, last_at }) {
  return [time(last_at), small(ago(last_at)), count > 1 && small(counted(count, "time"), " since ", time(first_at))];
}

function client(one) {
  return [link("refusals", { client: one.client }, code(one.client)), says(one.client_says, one.client_says_lock, one.client_login)];
}

function raiser(one) {
  return one.raised_by && [
    actor(one.raised_by), " ", one.raised_by_read && badge("warn", "by a read"),
    raiserDetails(one), small("at ", time(one.raised_at)),
  ];
}

function request(one) {
  return [requestText(one) ? code(requestText(one)) : "A connection", one.resource && small(fenceLink(one.resource))];
}

function reason(one) {
  const isObserved = one.mode === "observe";
  return [
    badge(isObserved ? "warn" : "bad", one.reason),
    isObserved && small("Only observed: it passed"),
    small(one.status && !isObserved && `${one.status} · `, `listener ${one.listener}`, one.rule && ` · rule ${one.rule}`),
  ];
}

function actions(one, listener) {
  const action = (text, act) => button(text, act, { "aria-label": `${text}: ${one.reason} of ${one.client}` });
  const copyCurl = () => copy(curl(one, listener),
    "The command asks the gate and writes no data. A token above the highest raises the mark.");
  const copyExplain = () => copy(explainCommand(one, listener), "Put the path of your configuration after -c.");
  return row(
    action("Explain this", () => explainRefusal(one, listener)),
    listener && isKnown(one, listener) &&
      (hasCurl(one, listener) ? action("Copy as curl", copyCurl) : action("Copy command", copyExplain)));
}

async function copy(command, note) {
  try {
    await navigator.clipboard.writeText(command);
    toast(`Copied. ${note}`);
  } catch {
    // Browsers give a page the clipboard only over TLS or on localhost.
    openDialog("Copy this command", el("pre", {}, command), hint(note));
    getSelection().selectAllChildren(find("dialog pre"));
  }
}
