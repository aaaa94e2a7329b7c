// The dialogs that explain a refusal, and that try a request against the rules. They change nothing.

import { advice, wentBack } from "./advice.js";
import { post } from "./api.js";
import { el, fill } from "./dom.js";
import {
  actor, ago, code, counted, facts, fenceLink, field, form, hint, notice, openDialog, raiserDetails, says, time,
} from "./parts.js";
import { isKnown, question, requestText } from "./request.js";

const LOGIN_EXAMPLE = "database=shop user=app";
const EXAMPLES = { http: "PUT /docs/report", redis: "SET orders:1 x", postgres: LOGIN_EXAMPLE, mysql: LOGIN_EXAMPLE };

/** `listener` is undefined if a reload has removed it. */
export function explainRefusal(refusal, listener) {
  const { title, steps } = advice(refusal);
  const isObserved = refusal.mode === "observe";
  openDialog(title,
    notice(isObserved ? "warn" : "bad", story(refusal),
      isObserved && " The gate only observes here, so the request went through.",
      refusal.reason === "stale-token" && refusal.status && " The gate stopped the request, so it changed no data."),
    facts([
      ["Client", [code(refusal.client), says(refusal.client_says, refusal.client_says_lock, refusal.client_login)]],
      ["Overtaken by", refusal.raised_by && [actor(refusal.raised_by), raiserDetails(refusal)]],
      ["Request", requestText(refusal) && code(requestText(refusal))],
      ["Resource", refusal.resource && [fenceLink(refusal.resource), " (opens its time line)"]],
      ["Reason", [code(refusal.reason), refusal.status && `, status ${refusal.status}`]],
      ["How often", [counted(refusal.count, "time"), ", first at ", time(refusal.first_at), ", last at ", time(refusal.last_at)]],
    ]),
    el("h3", {}, "What to do"),
    el("ul", {}, steps.map((step) => el("li", {}, step))),
    listener && trace(refusal, listener));
}

export function tryRequest(listener) {
  const result = el("div", { role: "status" });
  openDialog(`Try a request on ${listener.name}`,
    hint("The rules judge the request. It isn't carried out, and no mark changes."),
    questionForm(listener, {}, result), result);
}

function story({ reason, detail, client, token, highest, raised_by, raised_at, raised_by_read }) {
  if (reason !== "stale-token" || wentBack(detail)) return detail ? `The gate said: ${detail}.` : `${advice({ reason }).title}.`;
  const raiser = raised_by === "watch" ? "its lock had ended, so the gate" : actor(raised_by);
  const overtaken = raised_by
    ? [raiser, " had raised the mark to ", code(highest), raised_by_read && " by a read", " at ", time(raised_at), ` (${ago(raised_at)}).`]
    : ["the gate had already seen ", code(highest), ". This gate doesn't remember which client sent it."];
  return [code(client), " sent token ", code(token), ", but ", overtaken];
}

function trace(refusal, listener) {
  const [asked, result] = [question(refusal, listener), el("div", { role: "status" })];
  if (isKnown(refusal, listener)) ask(asked, result);
  return [
    el("h3", {}, "How the rules read this request now"),
    hint("The gate keeps only the parts above and one token. If a rule reads other parts, add them below."),
    result,
    el("details", {}, el("summary", {}, "Change the request"), questionForm(listener, asked, result)),
  ];
}

function questionForm({ name, protocol }, asked, result) {
  const submit = ({ words = "", headers = "", body, resource, token, from }) =>
    ask({
      listener: name,
      words: words.split(" ").filter(Boolean),
      headers: headers.split(/\r?\n/).filter(Boolean),
      body: body || null,
      resource: resource || null,
      token: token || null,
      from: from || null,
    }, result);
  const input = (name, value, placeholder) => el("input", { name, value, placeholder });
  const headers = el("textarea", { name: "headers", rows: 2, placeholder: "Fencing-Token: 34" });
  headers.value = asked.headers?.join("\n") ?? "";
  return form({}, submit,
    protocol !== "tcp" && field("Request", input("words", asked.words?.join(" "), EXAMPLES[protocol])),
    protocol === "http" ? field("Headers, one on each line", headers) : field("Token", input("token", asked.token)),
    protocol === "http" && field("Body, if a rule reads it", el("textarea", { name: "body", rows: 2 })),
    !["http", "redis"].includes(protocol) && field("Resource, if the client names it", input("resource", asked.resource)),
    field("Client's address", input("from", asked.from, "127.0.0.1")),
    el("p", {}, el("button", { class: "primary" }, "Ask the rules")));
}

async function ask(asked, result) {
  fill(result, hint("Asking…"));
  try {
    const { findings } = await post("explain", asked);
    fill(result, facts(findings.map(({ label, text }) => [label, text])));
  } catch (error) {
    fill(result, notice("warn", error.message));
  }
}
