// Talks to the admin API. The admin token stays in this tab's session storage. It is never in a URL or a
// cookie, so a page of another site can't make the browser send it.

const TOKEN_KEY = "fencegate-token";
const GET_TIMEOUT_MS = 15_000;
// Longer than the 30 seconds for which the gate lets a reset wait.
const POST_TIMEOUT_MS = 45_000;
const RECONNECT_MS = 2000;

export const adminToken = {
  get: () => sessionStorage.getItem(TOKEN_KEY),
  set: (token) => sessionStorage.setItem(TOKEN_KEY, token),
  forget: () => sessionStorage.removeItem(TOKEN_KEY),
};

export async function get(path, query = {}) {
  const signal = AbortSignal.timeout(GET_TIMEOUT_MS);
  return (await send(path + queryText(query), { signal })).json();
}

export async function post(path, body = {}) {
  const signal = AbortSignal.timeout(POST_TIMEOUT_MS);
  return (await send(path, { method: "POST", body: JSON.stringify(body), signal })).json();
}

/** "?a=b" for the members that have a value. */
export function queryText(query) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== null);
  return given.length > 0 ? `?${new URLSearchParams(given)}` : "";
}

/**
 * Follows the event stream until `signal` aborts. It calls `changed(true)` when events come, and
 * `changed(false)` when the stream breaks. It uses fetch, because EventSource can't send a token.
 */
export async function follow(signal, changed) {
  while (!signal.aborted) {
    try {
      const reader = (await send("events", { signal })).body.getReader();
      while (!(await reader.read()).done) changed(true);
    } catch {
      // The next refresh shows the cause.
    }
    if (!signal.aborted) changed(false);
    await new Promise((resume) => setTimeout(resume, RECONNECT_MS));
  }
}

/** A thrown error has the answer's `status`, if an answer came. */
async function send(path, options) {
  const headers = { "Content-Type": "application/json" };
  if (adminToken.get()) headers.Authorization = `Bearer ${adminToken.get()}`;
  const answer = await fetch(`api/v1/${path}`, { ...options, headers }).catch((cause) => {
    throw new Error("The gate doesn't answer.", { cause });
  });
  if (answer.ok) return answer;
  // With admin.open_reads, the first change asks for the token.
  if (answer.status === 401 && options.method === "POST") dispatchEvent(new Event("needs-token"));
  const problem = await answer.json().catch(() => ({}));
  const error = new Error(`The gate says: ${problem.detail ?? `status ${answer.status}`}.`);
  throw Object.assign(error, { status: answer.status });
}
