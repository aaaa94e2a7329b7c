// The small parts that all screens use. A `tone` is "good", "warn", "bad" or "plain".

import { queryText } from "./api.js";
import { el, fill, find } from "./dom.js";

const NUMBER = new Intl.NumberFormat("en");
// Swedish dates look like ISO 8601, which readers of all countries understand.
const MOMENT = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const TOAST_MS = 8000;

/** For counts only. Tokens stay strings, because JavaScript rounds large numbers. */
export const number = (count) => NUMBER.format(count);
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const code = (text) => el("code", {}, text);
export const small = (...children) => el("small", {}, children);
export const strong = (...children) => el("strong", {}, children);
export const hint = (...children) => el("p", { class: "muted" }, children);
export const empty = (...children) => el("p", { class: "card empty" }, children);
export const row = (...children) => el("div", { class: "row" }, children);
export const badge = (tone, text) => el("span", { class: `badge ${tone}` }, text);
export const notice = (tone, ...children) => el("p", { class: `notice ${tone}` }, children);
export const button = (text, onclick, more) => el("button", { type: "button", onclick, ...more }, text);
export const field = (label, input) => el("label", {}, el("span", {}, label), input);
export const link = (screen, query, text) => el("a", { href: `#${screen}${queryText(query)}` }, text);
export const fenceLink = (resource) => link("fence", { resource }, code(resource));
export const section = (title, ...children) => el("section", { "data-key": title }, el("h2", {}, title), children);
export const requestRefresh = () => dispatchEvent(new Event("refresh"));

/** The origin of a raise. */
export function actor(by) {
  if (by === "watch") return "the gate (the lock was gone)";
  return by === "operator" ? "an operator" : code(by);
}

/** A client's login, and what it says about itself. The gate can't check the latter. */
export function says(holder, lock, login) {
  const title = "The client's own statement. The gate can't check it.";
  const parts = holder?.split(/(?<=,)/).map((part) => [part, el("wbr")]);
  const said = (holder || lock) && el("small", { class: "says", title },
    "says: ", holder && code(parts), holder && lock && " · ", lock && ["lock ", code(lock)]);
  return [login && el("small", { class: "says" }, "login: ", code(login)), said];
}

/** What is known of the origin of a raise besides its address, for a fence or a refusal. */
export function raiserDetails({ raiser_gate, raiser_says, raiser_says_lock, raiser_login }) {
  return [says(raiser_says, raiser_says_lock, raiser_login), raiser_gate && small("at the gate ", code(raiser_gate))];
}

/** Each column is [title, function from an item to its cell, optional class]. */
export function table(label, items, keyOf, columns) {
  const head = columns.map(([title, , kind]) => el("th", { scope: "col", class: kind }, title));
  const cells = (item) =>
    columns.map(([title, cell, kind]) => el("td", { "data-label": title, class: kind }, el("div", {}, cell(item))));
  const rows = items.map((item) => el("tr", { "data-key": keyOf(item) }, cells(item)));
  return el("table", { "aria-label": label }, el("thead", {}, el("tr", {}, head)), el("tbody", {}, rows));
}

/** Pairs of a name and a value. A pair without a value is left out. */
export function facts(pairs) {
  return el("dl", { class: "facts" }, pairs.filter(([, value]) => value).map(definition));
}

export function tiles(pairs) {
  return el("dl", { class: "tiles" }, pairs.map((pair) => el("div", {}, definition(pair))));
}

const definition = ([name, value]) => [el("dt", {}, name), el("dd", {}, value)];

/** `submit` gets the values of the fields by their names. */
export function form(attributes, submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit(Object.fromEntries(new FormData(event.target)));
  };
  return el("form", { autocomplete: "off", autocapitalize: "off", spellcheck: "false", onsubmit, ...attributes }, children);
}

/** A search whose values go into the address, so that an operator can share it. */
export function searchForm(screen, query, label, ...more) {
  const submit = (values) => {
    const given = Object.entries({ ...query, ...values }).map(([name, value]) => [name, value.trim() || null]);
    const hash = `#${screen}${queryText({ ...Object.fromEntries(given), after: null })}`;
    if (hash === location.hash) dispatchEvent(new Event("hashchange"));
    else location.hash = hash;
  };
  const input = { type: "search", id: "search", name: "search", value: query.search, placeholder: label };
  return form({ role: "search", class: "row" }, submit,
    el("input", { ...input, "aria-label": label }), more, el("button", {}, "Search"));
}

export function openDialog(title, ...children) {
  const dialog = find("dialog");
  fill(find("#toast"));
  fill(dialog, row(el("h2", { id: "dialog-title" }, title), button("Close", () => dialog.close())), children);
  if (!dialog.open) dialog.showModal();
}

let toastTimer;

export function toast(text) {
  fill(find("#toast"), text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => fill(find("#toast")), TOAST_MS);
}

// Ages count from the gate's clock, because the clock of the operator's computer may differ.
let gateNow = Date.now();

export function setClock(now) {
  gateNow = Date.parse(now);
}

export const ageMs = (at) => Math.max(0, gateNow - Date.parse(at));
export const ago = (at) => (ageMs(at) < 2000 ? "just now" : `${duration(ageMs(at))} ago`);

/** The local time, with the date if it isn't today. */
export function time(at) {
  const [day, clock] = MOMENT.format(new Date(at)).split(" ");
  const isToday = MOMENT.format(gateNow).startsWith(day);
  return el("time", { datetime: at, title: at }, isToday ? clock : `${day} ${clock}`);
}

export function duration(ms) {
  const units = [[86_400_000, "days"], [3_600_000, "h"], [60_000, "min"], [1000, "s"]];
  const [size, unit] = units.find(([size]) => ms >= 2 * size) ?? [1, "ms"];
  return `${Math.floor(ms / size)} ${unit}`;
}
