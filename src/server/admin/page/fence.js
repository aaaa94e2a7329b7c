// The screen of one resource: its state, its holders over time, and its refusals.

import { get } from "./api.js";
import { el } from "./dom.js";
import { lowerMark, raiseMark } from "./mark.js";
import {
  actor, ago, badge, button, code, duration, empty, notice, number, raiserDetails, row, says, section, small, strong,
  tiles, time,
} from "./parts.js";
import { loadRefusals } from "./refusals.js";

export function fenceScreen({ resource = "" }) {
  return {
    title: resource || "No resource",
    tab: "fences",
    async load({ config }) {
      const [{ fences: [fence], error }, { timelines: [timeline] }, refusals] = await Promise.all([
        // An instance that stands by can't read marks, but it remembers its own time as the active one.
        get("fences", { resource }).catch((error) => ({ fences: [], error })),
        get("timelines", { resource }),
        loadRefusals({ resource }, config),
      ]);
      const noMark = "This resource has no mark: no token came, or its rule only observes.";
      return [
        timeline?.in_turns && turnsNotice(timeline.in_turns),
        fence ? state(fence) : notice("plain", error?.message ?? noMark),
        section("Holders and hand-overs", timeline ? handOvers(timeline.hand_overs, fence) : noTimeline(fence)),
        section("Refusals", refusals),
      ];
    },
  };
}

function turnsNotice([a, b]) {
  return notice("warn", strong("Two holders take turns. "), code(a), " and ", code(b),
    " took this resource from each other several times. If only one should work, check whether the lock's lease",
    " is too short, or its renewals fail.");
}

function state(fence) {
  return [
    fence.highest !== fence.mark &&
      notice("warn", "Token ", code(fence.highest), " waits until older writes have settled and its mark is saved."),
    fence.waits_for && notice("warn", "A new holder has to wait: ", fence.waits_for, "."),
    tiles([
      ["Highest token", fence.highest ?? "none"],
      ["In flight", [number(fence.in_flight), small("writes under way")]],
      ["In doubt", [number(fence.in_doubt), small("writes with a lost answer")]],
      ["Waiting", [number(fence.waiting), small("requests of a new holder")]],
      ["Refused", [number(fence.refused), small("requests")]],
    ]),
    fence.raised_by &&
      notice("plain", "The mark ", code(fence.mark), " was raised by ", actor(fence.raised_by), " at ",
        time(fence.raised_at), ". ", raiserDetails(fence)),
    fence.highest &&
      row(button("Raise the mark…", () => raiseMark(fence)), button("Lower the mark…", () => lowerMark(fence))),
  ];
}

function handOvers(all, fence) {
  return el("ol", { class: "card timeline" }, all.map((one, at) => {
    const next = all[at - 1];
    const isCurrent = !next && one.token === fence?.mark;
    return el("li", { class: isCurrent ? "good" : "plain", "data-key": `${one.at} ${one.token}` },
      strong(time(one.at)), " · ", change(one), " ", isCurrent && badge("good", "current"),
      says(one.client_says, one.client_says_lock, one.client_login),
      small(ago(one.at),
        one.before ? [" · the mark was ", code(one.before)] : " · the first mark",
        one.drained_ms > 0 && ` · waited ${duration(one.drained_ms)}`,
        next?.before === one.token && ` · replaced after ${duration(Date.parse(next.at) - Date.parse(one.at))}`));
  }));
}

function change({ type, by, token, reason, by_read }) {
  const mark = strong(code(token));
  if (type === "reset") return ["an operator at ", code(by), " set the mark to ", mark, `: “${reason}”`];
  if (by_read) return [actor(by), " raised the mark to ", mark, " by a read"];
  return [actor(by), ["watch", "operator"].includes(by) ? " raised the mark to " : " took over with token ", mark];
}

function noTimeline(fence) {
  if (fence?.raised_by) return empty(code("fencegate fences history"), " finds earlier hand-overs in the gates' logs.");
  return empty(fence?.raised_at && ["The mark last changed at ", time(fence.raised_at), ". "],
    "This gate remembers no hand-over here. ", code("fencegate fences history"), " finds them in the log.");
}
