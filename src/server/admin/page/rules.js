// The screen "Rules": how often each rule matched, and what a stricter setting would have refused.

import { get } from "./api.js";
import { el } from "./dom.js";
import { tryRequest } from "./explain.js";
import { badge, button, code, counted, hint, link, number, section, small, strong, table, tiles } from "./parts.js";
import { fencesOf } from "./request.js";

const REFUSING = ["stale", "missing", "malformed", "unmatched", "unavailable"];

const sum = (items, count) => items.reduce((total, item) => total + count(item), 0);
const objections = (rule) => sum(REFUSING, (decision) => rule.decisions[decision]);
const wouldRefuse = (rule) => (rule.mode === "observe" ? objections(rule) : 0);
const refused = (rule) => objections(rule) - wouldRefuse(rule);
const neverMatched = (rule) => rule.name !== null && rule.hits === 0;

export function rulesScreen() {
  return {
    title: "Rules",
    tab: "rules",
    controls: hint("The first rule that matches decides. The numbers count from the start of this gate, ",
      "for each rule's present name and mode."),
    async load({ config }) {
      const { rules } = await get("rules");
      return [
        tiles([
          ["Requests", number(sum(rules, (rule) => rule.hits))],
          ["Refused", number(sum(rules, refused))],
          ["Would be refused", number(sum(rules, wouldRefuse))],
          ["Unfenced writes", number(sum(rules, (rule) => rule.unfenced_writes))],
          ["Unused rules", number(rules.filter(neverMatched).length)],
        ]),
        el("div", { class: "rules" }, config.listeners.map((listener) =>
          listenerSection(listener, rules.filter((rule) => rule.listener === listener.name)))),
      ];
    },
  };
}

function listenerSection(listener, rules) {
  return section(`${listener.name} (${listener.protocol} at ${listener.bind})`,
    table(`Rules of ${listener.name}`, rules, (rule) => rule.name ?? "", [
      ["Rule", (rule) => description(rule, listener)],
      ["Hits", (rule) => number(rule.hits), "number"],
      ["Let through", (rule) => number(rule.hits - refused(rule)), "number"],
      ["Refused", (rule) => refusalCount(rule, refused(rule)), "number"],
      ["Would refuse", (rule) => rule.mode === "observe" && refusalCount(rule, wouldRefuse(rule)), "number"],
      ["Findings", findings],
    ]),
    el("p", {}, button(`Try a request on ${listener.name}…`, () => tryRequest(listener))));
}

function description({ name, mode }, listener) {
  if (name === null) return ["No rule matches", small(code(inline(listener.unmatched ?? {})))];
  const rule = listener.rules?.find((one) => one.name === name) ?? {};
  return [
    strong(name), " ", badge(mode === "observe" ? "warn" : "plain", mode),
    small(code(inline(rule.match ?? {}) || "every request")),
    fencesOf(rule).map((fence) => small(code(`resource: ${inline(fence.resource)}`))),
    small(code(fencesOf(rule).length > 0 ? `missing: ${rule.missing}` : `action: ${rule.action}`)),
  ];
}

/** A part of the configuration on one line. */
function inline(value) {
  if (Array.isArray(value)) return value.join(" ");
  if (value === null || typeof value !== "object") return String(value);
  const given = Object.entries(value).filter(([, member]) => member !== false && member !== null);
  return given.map(([name, member]) => `${name}: ${inline(member)}`).join(", ");
}

function refusalCount({ listener, name, decisions }, count) {
  if (count === 0) return "0";
  return [
    link("refusals", { listener, rule: name ?? "" }, number(count)),
    REFUSING.filter((kind) => decisions[kind] > 0).map((kind) => small(`${number(decisions[kind])} ${kind}`)),
  ];
}

function findings(rule) {
  if (neverMatched(rule)) {
    return [badge("warn", "Never matched"), small("No request got this far. Check the rule, the rules above it, and the upstream.")];
  }
  const isClean = wouldRefuse(rule) === 0 && rule.unfenced_writes === 0;
  if (isClean) return rule.mode === "observe" && badge("good", "Would refuse nothing so far");
  return [
    badge("warn", "Check before you deny"),
    wouldRefuse(rule) > 0 &&
      small(code("mode: enforce"), ` would have refused ${number(wouldRefuse(rule))} of ${counted(rule.hits, "request")}.`),
    rule.unfenced_writes > 0 &&
      small(counted(rule.unfenced_writes, "write"), rule.name ? " passed without a token." : " passed without a rule."),
  ];
}
