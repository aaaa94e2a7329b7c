// The dialogs that change a mark. No other part of the page changes anything in the gate.

import { get, post } from "./api.js";
import { el, fill, find, visible } from "./dom.js";
import { code, field, form, notice, openDialog, requestRefresh, toast } from "./parts.js";

const FORMATS = { integer: /^\d+$/, hex: /^[\da-f]+$/i, pair: /^\d+\.\d+$/ };

export function lowerMark(fence) {
  askAndChange(fence, {
    title: "Lower the mark",
    lowers: true,
    warning: "Old holders with the new token or a higher one can write again, and can damage data. Writes under way " +
      "are cut or waited for. Use the token of the lock's present holder. If a job has only lost its lock, start " +
      "the job again instead.",
  });
}

export function raiseMark(fence) {
  askAndChange(fence, {
    title: "Raise the mark",
    lowers: false,
    warning: "The gate will refuse every client with a lower token, also the present holder.",
  });
}

function askAndChange(fence, { title, lowers, warning }) {
  const input = (name) => el("input", { name, required: true });
  const [token, reason, name] = ["token", "reason", "name"].map(input);
  const confirm = el("button", { class: "danger", disabled: true }, title);
  const result = el("div", { role: "alert" });
  let isSending = false;
  const oninput = () => {
    confirm.disabled = name.value !== visible(fence.resource) || (lowers && !reason.value.trim());
  };
  const submit = async () => {
    if (isSending) return;
    isSending = true;
    fill(result, notice("plain", "The gate waits for older writes. Closing this dialog doesn't stop the change."));
    try {
      const mark = await change(fence, lowers, token.value.trim(), reason.value);
      if (result.isConnected) find("dialog").close();
      toast(`The mark is now ${mark}.`);
    } catch (error) {
      fill(result, notice("bad", error.message));
      if (!result.closest("dialog[open]")) toast(error.message);
    }
    isSending = false;
    requestRefresh();
  };
  openDialog(title, notice("warn", warning), form({ oninput }, submit,
    field(["New token (the highest is ", code(fence.highest), ")"], token),
    lowers && field("Reason, for the audit trail", reason),
    field(["Type ", code(fence.resource), " to confirm"], name),
    result, confirm));
  token.focus();
}

async function change({ resource, highest, format }, lowers, token, reason) {
  if (!FORMATS[format].test(token)) throw new Error(`Write the token in the format “${format}”, like ${highest}.`);
  if (!lowers) return (await post("fences/raise", { resource, token })).mark;
  if (value(token, format) >= value(highest, format)) throw new Error(`The token must be lower than ${highest}.`);
  const { fences: [now] } = await get("fences", { resource });
  if (now?.highest !== highest) {
    throw new Error("The highest token has changed meanwhile. Close this dialog and look at the time line first.");
  }
  return (await post("fences/reset", { resource, token, reason })).after;
}

/** A BigInt, which is never rounded. */
function value(token, format) {
  if (format === "hex") return BigInt(`0x${token}`);
  return token.split(".").reduce((high, part) => (high << 64n) + BigInt(part), 0n);
}
