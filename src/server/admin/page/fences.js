// The screen "Fences": the resources that need attention, then all of them, one page at a time.

import { get } from "./api.js";
import {
  ago, badge, code, empty, fenceLink, hint, link, notice, number, searchForm, section, small, table, tiles, time,
} from "./parts.js";

const ROWS_MAX = 50;
const TURNS_MAX = 20;

export function fencesScreen(query) {
  let found;
  return {
    title: "Fences",
    tab: "fences",
    controls: [
      hint("Each resource with the highest token that the gate has seen. Open a resource to see its holders."),
      searchForm("fences", query, "Part of a resource's name"),
    ],
    async load({ status, config }) {
      const turns = await get("timelines", { in_turns: true, limit: TURNS_MAX });
      if (!query.search) return overview(query, status, config, turns);
      // A search reads many names from the store, so a refresh doesn't repeat it.
      found ??= { at: status.now, ...(await get("fences/search", { text: query.search, after: query.after, limit: ROWS_MAX })) };
      const none = found.next ? "No name matches so far. The next page searches on." : "No resource has such a name.";
      return [hint("Found at ", time(found.at), ". Open a resource to see it live."), page(found, query, turns, none)];
    },
  };
}

async function overview(query, status, config, turns) {
  const [waiting, all] = await Promise.all([
    get("fences/waiting"),
    get("fences", { after: query.after, limit: ROWS_MAX }).then(
      (found) => page(found, query, turns, "No resource has a mark yet. The first request with a token makes one."),
      (error) => notice("warn", error.message)),
  ]);
  if (query.after) return all;
  return [
    tiles([
      [config.store.active === "all" ? "Resources in use here" : "Resources", status.role === "active" ? number(status.fences) : "not known here"],
      ["Writes in flight", number(status.in_flight)],
      ["Writes in doubt", number(status.in_doubt)],
      ["Taken in turns", number(turns.total)],
    ]),
    waiting.fences.length > 0 && section("A new holder waits", fenceTable("Waiting fences", waiting.fences, turns)),
    turns.total > 0 && section("Two holders take turns", turnsTable(turns.timelines)),
    section("All resources", all),
  ];
}

function page({ fences, next }, { search, after }, turns, none) {
  return [
    fences.length > 0 ? fenceTable("Fences", fences, turns) : empty(none),
    hint(after && link("fences", { search }, "First page"), after && next && " · ",
      next && link("fences", { search, after: next }, "Next page")),
  ];
}

function fenceTable(label, fences, turns) {
  const inTurns = new Set(turns.timelines.map((one) => one.resource));
  const marked = (count) => (count > 0 ? badge("warn", number(count)) : "0");
  return table(label, fences, (one) => one.resource, [
    ["Resource", ({ resource, waits_for }) =>
      [fenceLink(resource), " ", inTurns.has(resource) && badge("warn", "in turns"), waits_for && small("Waits: ", waits_for)]],
    ["Highest", (one) => code(one.highest ?? "none"), "number"],
    ["In flight", (one) => number(one.in_flight), "number"],
    ["In doubt", (one) => marked(one.in_doubt), "number"],
    ["Waiting", (one) => marked(one.waiting), "number"],
    ["Refused", (one) => number(one.refused), "number"],
    ["Raised", (one) => (one.highest === one.mark ? one.raised_at && time(one.raised_at) : "under way"), "number"],
  ]);
}

function turnsTable(timelines) {
  return table("Resources that are taken in turns", timelines, (one) => one.resource, [
    ["Resource", (one) => fenceLink(one.resource)],
    ["Holders", ({ in_turns: [a, b] }) => [code(a), " and ", code(b)]],
    ["Last hand-over", (one) => ago(one.hand_overs[0].at), "number"],
  ]);
}
