// The screen "System": instances, store, upstreams and lock services. Also the alerts above all screens.

import { get, post } from "./api.js";
import { el } from "./dom.js";
import {
  ago, badge, button, code, counted, duration, empty, facts, fenceLink, hint, link, notice, number, requestRefresh,
  section, small, table, time,
} from "./parts.js";

const RESETS_MAX = 10;
/** For each state of an upstream: its tone, its badge, and the end of an alert. */
const ROLES = {
  searching: ["plain", "searching"],
  primary: ["good", "primary", "needs attention"],
  unconfirmed: ["warn", "not confirmed", "may no longer be the primary"],
  "no-primary": ["bad", "no primary", "has no primary"],
  "cluster-replica": ["good", "replica in a cluster"],
  replica: ["bad", "replica", "is a replica"],
};

export function systemScreen() {
  // A check connects to each upstream, so a refresh doesn't repeat it.
  let checked = null;
  const check = async () => {
    checked = await post("upstreams/check").catch((error) => ({ error }));
    requestRefresh();
  };
  check();
  return {
    title: "System",
    tab: "system",
    controls: hint("This gate, and the services that it needs."),
    async load({ status, config }) {
      if (checked) checked.at ??= status.now;
      const isReadable = status.role === "active" && status.store === "ok";
      const resets = isReadable && (await get("audit", { limit: RESETS_MAX }).then(resetTable, failure));
      const floors = isReadable && (await get("floors").then(floorTable, failure));
      const gates = config.store.active === "all" && (await get("gates").then(gateTable, failure));
      return [
        el("div", { class: "columns" },
          section("This gate", card(instances(status, config))),
          section("Marks", card(store(status, config.store)))),
        gates && section("Gates", gates),
        section("Upstreams", upstreams(config.listeners, checked, status.listeners), checked?.error && failure(checked.error),
          hint(button("Check again", check), checked?.at && [" Checked at ", time(checked.at), "."])),
        section("Lock services", lockServices(config.locks ?? [], status.locks)),
        floors && section("Floors of forgotten marks", floors),
        resets && section("Latest resets by operators", resets),
      ];
    },
  };
}

/** The texts have no running numbers, because a screen reader reads each change aloud. */
export function alerts(status, config) {
  const alert = (tone, ...text) => notice(tone, text, " ", link("system", {}, "Details"));
  return [
    status.role === "standby" && config.store.active === "all" && alert("bad", "This gate stands by: ", status.why_standby, "."),
    status.role === "standby" && config.store.active !== "all" &&
      alert("warn", "This gate stands by. Open the page of the active one", status.owner && [": ", code(status.owner)], "."),
    status.role === "active" && !status.ready && alert("warn", "This gate is starting or stopping."),
    status.store !== "ok" && alert("bad", `The place of the marks is ${status.store}. New holders can't begin.`),
    status.marks_warning && alert("warn", `${status.marks_warning}.`),
    status.store_warning && alert("warn", `${status.store_warning}.`),
    status.crash_wait_ms > 0 && alert("warn", "The last stop wasn't clean. New holders wait until old writes have settled."),
    !status.last_reload_successful && alert("warn", "The last reload was refused. The earlier configuration is in use."),
    status.listeners.map(({ name, state, trouble }) =>
      trouble && alert(ROLES[state]?.[0] === "bad" ? "bad" : "warn", "The upstream of ", code(name), ` ${ROLES[state]?.[2] ?? "needs attention"}.`)),
    status.locks.map(({ name, trouble }) => trouble && alert("warn", "The lock service ", code(name), " can't be asked.")),
    status.locks.map(({ name, went_back }) =>
      went_back && alert("bad", "The tokens of the lock service ", code(name), " went back, so its holders are refused. ",
        "If it was restored, stop all holders from before that, and run ", code(`fencegate fences reset-service ${name} --reason WHY`), ".")),
    status.config_warnings.slice(0, 10).map((text) => notice("warn", "The configuration has a warning: ", text)),
    status.config_warnings.length > 10 && notice("warn", code("fencegate check"), " shows more warnings."),
    status.warnings.map(({ listener, message, subject, nearest_rule, why, advice }) =>
      notice("warn", "At ", code(listener), `, ${message}: `, code(subject), ". ",
        nearest_rule && ["The nearest rule, ", code(nearest_rule), `, ${why}. `],
        `${advice[0].toUpperCase()}${advice.slice(1)}. `, link("rules", {}, "Rules"))),
  ];
}

const card = (pairs) => el("div", { class: "card" }, facts(pairs));
const failure = (error) => notice("warn", error.message);

function instances(status, config) {
  const [isShared, areAllActive] = [config.store.kind === "etcd", config.store.active === "all"];
  const active = areAllActive ? "Every gate. Refusals and hand-overs are shown for this one" : code(status.owner ?? "not known");
  return [
    ["Role", [badge(status.ready ? "good" : "warn", status.role), " ", code(location.host)]],
    ["Stands by because", status.why_standby],
    isShared ? ["Active gate", active] : ["Others", "None: the marks are not shared"],
    ["Started", [time(status.started_at), ` (${ago(status.started_at)})`]],
    ["Version", status.version],
    ["Last reload", !status.last_reload_successful && ["Refused. The log and ", code("fencegate check"), " say why."]],
    ["Log", status.log_lines_dropped > 0 && `${counted(status.log_lines_dropped, "line")} couldn't be written`],
  ];
}

function gateTable({ gates }) {
  const tones = { active: "good", stopped: "plain" };
  const wait = ({ wait_ms }) => wait_ms > 0 && small(`New holders of its resources wait for up to ${duration(wait_ms)}`);
  return table("Gates", gates, (one) => one.id ?? one.name, [
    ["Gate", (one) => [code(one.name), one.this && " (this one)", one.id && small(one.id)]],
    ["State", (one) => [badge(tones[one.state] ?? "warn", one.state), wait(one), one.why && small(one.why)]],
    ["Version", (one) => one.version],
    ["Since", (one) => one.since && time(one.since)],
  ]);
}

function store(status, { kind, path, endpoints, prefix, active }) {
  const place = path ?? (endpoints && `${[endpoints].flat().join(", ")} ${prefix}`);
  const trouble = status.store_trouble ?? (status.store === "failing" && "Check the disk's free space, and the log.");
  return [
    ["State", [badge(status.store === "ok" ? "good" : "bad", status.store), trouble && small(trouble)]],
    ["Kind", kind === "memory" ? "memory: the marks are lost when the gate stops" : kind],
    ["Place", place && code(place)],
    [active === "all" ? "Resources in use here" : "Resources", status.role === "active" ? number(status.fences) : "not known here"],
    ["Wait after a crash", status.crash_wait_ms > 0 && `${duration(status.crash_wait_ms)} left`],
  ];
}

function upstreams(listeners, checked, roles) {
  const state = ({ name }) => {
    const [check, role] = [checked?.upstreams?.find(({ listener }) => listener === name), roles.find((one) => one.name === name)];
    // A check finds more than the role does, such as a wrong password.
    if (!ROLES[role?.state] || (!role.trouble && check?.trouble)) return health(role?.trouble ? role : check);
    return [badge(...ROLES[role.state].slice(0, 2)), role.server && [" ", code(role.server)], role.trouble && small(role.trouble)];
  };
  return table("Upstreams", listeners, (one) => one.name, [
    ["Listener", (one) => [one.name, small(`${one.protocol} at ${one.bind}`)]],
    ["Upstream", ({ upstream }) => [code(upstream.url), small(`settle_after ${upstream.settle_after}`)]],
    ["State", state],
  ]);
}

function lockServices(services, asked) {
  if (services.length === 0) return empty("The configuration names no lock service. The gate works without one.");
  return table("Lock services", services, (one) => one.name, [
    ["Service", (one) => one.name],
    ["Lock", (one) => [code(one.lock), small("guards ", code(one.resource))]],
    ["Used to", (one) => ["watch", "confirm"].filter((use) => one[use]).concat("check lock names").join(", ")],
    ["State", (one) => (one.url ? health(asked.find(({ name }) => name === one.name)) : badge("plain", "no service to ask"))],
  ]);
}

function health(found) {
  if (!found) return badge("plain", "not asked yet");
  if (found.went_back && !found.trouble) return [badge("bad", "tokens went back"), small(found.went_back)];
  return found.trouble ? [badge("bad", "failing"), small(found.trouble)] : badge("good", "reachable");
}

function floorTable({ floors }) {
  return floors.length > 0 && table("Floors", floors, (one) => `${one.format} ${one.pattern}`, [
    ["Resources without a mark", (one) => code(one.pattern)],
    ["Lowest token", (one) => [code(one.token), small(one.format)]],
    ["Raised", (one) => time(one.raised_at)],
  ]);
}

function resetTable({ audit }) {
  return audit.length > 0 && table("Resets", audit, (one) => one.sequence, [
    ["When", (one) => time(one.at)],
    ["Resource", (one) => (one.resource.startsWith("floor ") ? code(one.resource) : fenceLink(one.resource))],
    ["Mark", (one) => ["from ", code(one.from ?? "none"), " to ", code(one.to)]],
    ["Reason", (one) => [one.reason, small("by ", code(one.by))]],
  ]);
}
