// Rebuilds a request from its refusal, as a question for the explain API or as a shell command. The gate keeps
// no query, header or body, because they can hold secrets. So the token goes where the rule looks for it.

import { visible } from "./dom.js";

export const requestText = (refusal) => [refusal.method, refusal.path, refusal.subject].filter(Boolean).join(" ");
export const listenerOf = (refusal, config) => config.listeners.find(({ name }) => name === refusal.listener);
export const fencesOf = (rule) => rule?.fences ?? (rule?.token ? [rule] : []);

/** False if the client was refused before its request or login was read. */
export const isKnown = (refusal, listener) => listener.protocol === "tcp" || requestText(refusal) !== "";

/** The body for POST /api/v1/explain. */
export function question(refusal, listener) {
  const { method, subject, resource, token } = refusal;
  const common = { listener: listener.name, from: refusal.client };
  if (listener.protocol === "http") return { ...common, ...httpRequest(refusal, listener) };
  if (listener.protocol === "redis") return { ...common, token, words: [method, subject].filter(Boolean) };
  return { ...common, token, resource, words: subject?.split(/ (?=user=)/) ?? [] };
}

function httpRequest({ method, path, rule: ruleName, resource, token, client_says_lock: lock }, listener) {
  const fences = fencesOf(listener.rules?.find(({ name }) => name === ruleName));
  const fence = fences.find((one) => canName(one.resource, resource ?? "")) ?? fences[0];
  // The longer value from which a pattern took the token is unknown.
  const source = token && fence && !fence.token.pattern ? fence.token : {};
  const [header, cookie, query] = [source.header, source.cookie, source.query].map((names) => [names].flat()[0]);
  const headers = [
    header && `${header}: ${token}`,
    cookie && `Cookie: ${cookie}=${token}`,
    lock && `Fencing-Lock: ${lock.split("/").map(encodeURIComponent).join("/")}`,
  ].filter(Boolean);
  const target = query ? `${path}?${new URLSearchParams({ [query]: token })}` : path;
  return { words: [method, target].filter(Boolean), headers };
}

/** Whether a template such as "share/{name}" begins and ends like this resource. */
function canName(template, resource) {
  const parts = template.split(/\{.*?\}/);
  return parts.length === 1 ? template === resource : resource.startsWith(parts[0]) && resource.endsWith(parts.at(-1));
}

/**
 * A path without its first slash could change the URL's host. A path that was cut names another place. The token
 * of another lock could raise the mark if it lost its lock's name.
 */
export function hasCurl({ path, reason }, listener) {
  if (reason === "wrong-lock") return false;
  return listener.protocol === "http" && Boolean(path?.startsWith("/")) && !path.endsWith("…");
}

/** A claim, not the write itself: the same write without its body could empty or delete the object. */
export function curl(refusal, listener) {
  const { words: [method, target], headers } = httpRequest(refusal, listener);
  const address = listener.bind.replace(/^(0\.0\.0\.0|\[::\])/, location.hostname);
  const fields = [`Fencegate-Claim: ${method}`, ...headers].flatMap((header) => ["-H", header]);
  const url = `${listener.tls ? "https" : "http"}://${address}${target}`;
  return shell(["curl", "--head", "--globoff", "--path-as-is", ...fields, url]);
}

export function explainCommand(refusal, listener) {
  const { words, headers = [], ...named } = question(refusal, listener);
  const given = [...Object.entries(named), ...headers.map((header) => ["header", header])];
  const options = given.filter(([, value]) => value).map(([name, value]) => `--${name}=${value}`);
  return shell(["fencegate", "explain", "-c", "fencegate.yaml", ...options, "--", ...words]);
}

/** Backslashes stand outside the quotes too, because the shell fish reads them inside. */
function shell(words) {
  const quoted = (word) => `'${visible(word).replace(/['\\]/g, "'\\$&'")}'`;
  return words.map((word) => (/^[\w/-][\w./:=-]*$/.test(word) ? word : quoted(word))).join(" ");
}
