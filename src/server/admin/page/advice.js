// For each reason of a refusal: a title, then what the operator can do. docs/runbooks.md says more.

const MAY_HAVE_HAPPENED = "The write may have taken effect. Read the data before the client writes again.";

const ADVICE = {
  "stale-token": [
    "A newer holder has taken over",
    "Most likely the job lost its lock, for example during a pause. Its earlier writes stay in the store, except those of an open transaction. Check whether the new holder has done the work.",
    "Start the job again if work is left, so that it takes the lock and gets a new token. Leave the mark (the highest token seen) as it is.",
    "If the job still holds its lock, check that it sends the lock's token, and that both clients use the same lock.",
    "Lower the mark only if the lock service never gave out the highest token, or has started its numbers again.",
  ],
  "missing-token": ["The client sent no token", "Make the client send its token with every write, or run it under “fencegate hold”."],
  "malformed-token": ["The token can't be read", "Make the client send exactly one token, in the format of the rule."],
  "ambiguous-path": ["The path has two meanings", "Make the client send the plain path, without parts such as “..” or “//”."],
  "method-override": ["A header changes the method", "Make the client send the real method, without X-HTTP-Method-Override."],
  "bad-request": ["The request can't be read", "Check that the client speaks this listener's protocol, and sends its request in time."],
  "step-too-large": [
    "The token is far above the mark",
    "Find out where the token comes from. The mark hasn't changed.",
    "If the token is right, open the resource and raise its mark.",
  ],
  "unknown-token": [
    "This token doesn't hold the lock",
    "Check that the client holds the lock and doesn't only wait for it, and that it sends the lock's token.",
    "Check that the client takes the lock with this name, in the same lock service.",
  ],
  "wrong-lock": [
    "The token belongs to another lock",
    "The mark hasn't changed. If the job should write here, let it take this resource's lock too: “fencegate hold” takes several “--lock”.",
    "If the job holds the right lock, compare the name that it sends with “lock” under “locks:”. System lists these entries.",
    "If no entry under “locks:” covers the resource, add one. A client with several locks can't write here without it.",
  ],
  "unmatched-write": ["No rule matches this write", "Correct the client's request, or add a rule for it and reload the configuration."],
  "not-allowed": [
    "This request is not allowed",
    "Check the rule's “action” and “allow”, and the client's address and credentials.",
    "If the upstream has redirected the write past the gate, point the listener at the server that takes the write.",
  ],
  "upgrade-refused": ["An upgraded connection can't be fenced", "Make the client send the request without an Upgrade header."],
  draining: [
    "Older writes have not settled yet",
    "Let the client try again. The resource shows its writes in flight and in doubt, and what else it waits for.",
    "If this happens often, look for slow requests and lost connections at the upstream.",
  ],
  "store-unavailable": [
    "The new token can't be saved or confirmed",
    "Look at System. Free space on the disk, or repair etcd or the lock service. Then let the client try again.",
  ],
  "not-owner": ["This gate was not active", "Send clients to a gate whose /readyz answers 200. System says why this one stands by."],
  overloaded: ["Too many requests at once", "Let the client try again. If this happens often, increase max_waiting or max_connections."],
  "upstream-unreachable": ["The upstream can't be reached", "Nothing was sent. Check the upstream under System, then let the client try again."],
  "upstream-failed": ["The upstream's answer was lost", MAY_HAVE_HAPPENED],
  "upstream-timeout": ["The upstream didn't answer in time", MAY_HAVE_HAPPENED],
};

const LOCK_ENDED = [
  "The job's lock had ended",
  "The lock was released or has expired, for example during a pause. There may be no new holder yet.",
  "Start the job again if work is left, so that it takes the lock and gets a new token.",
  "Don't lower the mark, even if the lock service never gave out this token. It refuses no later holder, unless the service was restored.",
];

const RAISED_BY_READ = [
  "A read has raised the mark",
  "When this write was refused, the higher token had only read this resource. Check which lock the reader holds.",
  "If it holds another lock, it has shut out the rightful holder. Name this resource's lock under “locks:”, and let clients send their lock's name with the token, as “fencegate hold” does. Such a read then raises nothing. The manual has an example in docs/data-lake.md.",
  "If it holds the same lock, it is the new holder, and the refused job has lost its lock.",
  "In both cases, start the job again if work is left. It needs a token that is not below the mark.",
];

const WENT_BACK = [
  "The lock service's tokens went back",
  "The mark is above the service's tokens, so its present holders are refused. It was restored or replaced, unless a client has sent a token that it never gave out.",
  "Stop all holders from before that. Then run “fencegate fences reset-service NAME --reason WHY”. It lists the marks and floors that it would lower, and asks first.",
];

/** @param {string | undefined} detail */
export const wentBack = (detail) => detail?.startsWith("tokens went back in the lock service");

export function advice({ reason, detail, raised_by, raised_by_read }) {
  const special = (wentBack(detail) && WENT_BACK) || (raised_by_read ? RAISED_BY_READ : raised_by === "watch" && LOCK_ENDED);
  const known = (reason === "stale-token" && special) || ADVICE[reason];
  const [title, ...steps] = known ?? [reason, "Look for this reason in the log."];
  return { title, steps };
}
