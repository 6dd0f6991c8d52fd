// What an operator does: each after signing in, where the node asks who calls, and after
// typing what it is done to.

import { access } from "./access.js";
import { get, query, send as sendOnce, session } from "./api.js";
import { and, count, h } from "./dom.js";

function dialog(title, content, label, done, danger) {
  return new Promise((resolve) => {
    const wrong = h("p", { class: "wrong", role: "alert" });
    const id = `dialog-title-${document.querySelectorAll("dialog").length}`; // One dialog can open another.
    const go = h("button", { class: danger ? "danger" : "primary", type: "submit" }, label);
    const form = h("form", {}, h("h2", { id }, title), content, wrong,
      h("div", { class: "row end" }, h("button", { type: "button", onclick: () => box.close() }, "Cancel"), go));
    const box = h("dialog", { "aria-labelledby": id }, form);
    let result;
    form.addEventListener("submit", async (e) => {
      e.preventDefault();
      go.disabled = true;
      wrong.textContent = "";
      try {
        result = (await done(form)) ?? true;
        box.close();
      } catch (problem) {
        wrong.textContent = problem.message;
      }
      go.disabled = false;
    });
    box.addEventListener("close", () => {
      box.remove();
      resolve(result);
    });
    document.body.append(box);
    box.showModal();
  });
}

const tokenField = () => h("label", {}, "Token", h("input", { name: "token", type: "password", autocomplete: "off", required: true, autofocus: true }));

export const signIn = () => dialog("Sign in",
  [h("p", {}, "Enter a reader token to view the cluster, or an operator token to make changes. The token is kept only until you close this tab."),
    tokenField()],
  "Sign in", async (form) => {
    const before = session.signedIn;
    session.signIn(form.elements.token.value.trim());
    try {
      await get("/v1/cluster");
    } catch (problem) {
      if (!before) session.signOut();
      throw problem;
    }
  });

// send calls the API. If a node without TLS wants its operator token, it asks for that and repeats the call.
async function send(method, path, body) {
  try {
    return await sendOnce(method, path, body);
  } catch (problem) {
    if (problem.status !== 401 || access.state !== "open") throw problem;
  }
  const answer = await dialog("Operator token",
    [h("p", {}, "This action needs the operator token. Run ", h("code", {}, "decree token show"),
      " on this node's machine, under the account that started the node, and paste the token here. It is kept only until you close this tab."),
    tokenField()],
    "Continue", async (form) => {
      session.signIn(form.elements.token.value.trim());
      try {
        return { result: await sendOnce(method, path, body) };
      } catch (problem) {
        if (problem.status !== 401) return { problem };
        session.signOut();
        throw new Error("That is not the operator token of this node.");
      }
    });
  if (!answer) throw new Error("Nothing was changed, because this action needs the operator token.");
  if (answer.problem) throw answer.problem;
  return answer.result;
}

// confirm asks for a word to be typed before it acts.
function confirm(title, told, typed, label, act, extra = []) {
  const field = h("input", { name: "typed", autocomplete: "off", spellcheck: "false", required: true });
  return dialog(title, [told.map((t) => h("p", {}, t)), extra,
    h("label", {}, h("span", {}, "Type ", h("code", {}, typed), " to confirm"), field)], label,
  (form) => {
    if (field.value.trim() !== typed) throw new Error(`The text does not match ${typed}.`);
    return act(form);
  }, true);
}

const because = (form) => query({ reason: form.elements.reason.value });
const reason = () => h("label", {}, "Reason (saved in the audit log)", h("input", { name: "reason", autocomplete: "off", maxlength: 400, required: true }));

export const abort = (tx) => confirm("Abort this transaction",
  ["Unless the transaction is already decided, decree aborts it and rolls back every branch.", tx.key ? `${tx.key} (${tx.txid})` : tx.txid], tx.txid.slice(-6), "Abort transaction",
  (form) => send("POST", `/v1/transactions/${tx.txid}:abort`, { reason: form.elements.reason.value, wait: "WAIT_DECISION" }), [reason()]);

const fates = {
  BRANCH_FATE_PREPARED: "reports that the branch is prepared and waiting for the decision",
  BRANCH_FATE_COMMITTED: "reports that the branch is committed",
  BRANCH_FATE_ABORTED: "reports that the branch is aborted",
};

const branchOf = (tx, number) => `/v1/transactions/${tx.txid}/branches/${number}`;

// versionOf reads a delivery's version when a dialog opens, so that the action fails if the delivery changes meanwhile.
function versionOf(tx, number) {
  const version = get(`${branchOf(tx, number)}/delivery`).then((found) => found.delivery.version);
  version.catch(() => {}); // The dialog reports the error when it is submitted.
  return version;
}

// examine asks a participant for the state of a branch.
export async function examine(tx, number, participant) {
  const found = await send("POST", `${branchOf(tx, number)}:examine`, {}).catch((problem) => ({ error: problem.message }));
  return `${participant} ${found.error ? `could not be checked: ${found.error}` : fates[found.fate] ?? "cannot determine the outcome of the branch"}.`;
}

// resolve records a branch's outcome manually. It queries the participant in the background,
// because one that is down is slow to fail.
export function resolve(tx, number, participant) {
  const decision = /COMMIT/.test(tx.state) ? "commit" : "abort";
  const found = h("span", { role: "status" }, `Checking the state of the branch at ${participant}…`);
  const version = versionOf(tx, number);
  examine(tx, number, participant).then((words) => { found.textContent = words; });
  return confirm(`Resolve branch ${number}`, [
    [`The decision is to ${decision}. `, found],
    `Use this only as a last resort. If you can restart or fix ${participant}, do that instead, and decree delivers the decision automatically.`,
    "Resolving stops delivery to this branch and cannot be undone. It changes neither the decision nor the participant's data. An outcome that differs from the decision marks the transaction as damaged.",
  ], tx.txid.slice(-6), "Resolve branch", async (form) => send("POST", `${branchOf(tx, number)}:resolve`, { as: form.elements.as.value, reason: form.elements.reason.value, version: await version }),
  [h("label", {}, "Actual outcome of the branch", h("select", { name: "as", required: true }, h("option", { value: "" }, "Select an outcome"),
    h("option", { value: "OUTCOME_COMMITTED" }, "committed"), h("option", { value: "OUTCOME_ABORTED" }, "aborted"))), reason()]);
}

const BATCH = 1000; // the API's limit for one call

// updateDeliveries applies the form's action in batches and returns what happened, as a sentence.
async function updateDeliveries(list, action, why, done, more = {}) {
  let updated = 0;
  const skipped = [];
  for (let i = 0; i < list.length; i += BATCH) {
    const deliveries = await Promise.all(list.slice(i, i + BATCH).map(async ({ txid, branch, version }) => ({ txid, branch, version: await version })));
    const answer = await send("POST", "/v1/deliveries:update", { deliveries, action, reason: why, ...more });
    updated += answer.updated ?? 0;
    skipped.push(...answer.skipped ?? []);
  }
  return `${done} ${deliveryCount(updated)}.${skipped.length ? ` Skipped ${count(skipped.length)}${skipped.length > 1 ? ", for example" : ""} because ${skipped[0].error}.` : ""}`;
}

export const deliveryCount = (n) => `${count(n)} ${n === 1 ? "delivery" : "deliveries"}`;

export const retryDeliveries = (list) => dialog(`Retry ${deliveryCount(list.length)}`,
  h("p", {}, "decree tries these deliveries again now, even if their participant has asked for a pause. A request gets a new idempotency key only if the service has refused every attempt under the old one."),
  "Retry", () => updateDeliveries(list, "DELIVERY_ACTION_RETRY", "", "Scheduled a retry of"));

export const resendBranch = (d) => resendDeliveries([{ ...d, version: versionOf(d, d.branch) }]);

export function resendDeliveries(list) {
  const choice = (value, title, help) => h("label", { class: "choice" }, h("input", { type: "radio", name: "action", value, checked: value === "DELIVERY_ACTION_RESEND" }),
    h("span", {}, h("strong", {}, title), " ", help));
  const held = list.filter((d) => d.wait_reason === "database").length;
  return confirm(`Resend ${deliveryCount(list.length)}`, [
    `Participants: ${and([...new Set(list.map((d) => d.participant))])}.`,
    held < list.length && "decree queues each request again and clears its damage. Check the service's records first.",
    held > 0 && `Waiting for a database: ${count(held)}. Resending ends that wait, so a receiver may look for data that is not in the database.`,
  ].filter(Boolean), `resend ${list.length}`, "Resend",
  ({ elements }) => updateDeliveries(list, elements.action?.value ?? "DELIVERY_ACTION_RESEND", elements.reason.value, "Queued"),
  [held < list.length && h("fieldset", {}, h("legend", {}, "Idempotency key"),
    choice("DELIVERY_ACTION_RESEND", "Same key.", "Use this if you do not know whether the request took effect. A service can act twice only if it has no keys or has forgotten this one."),
    choice("DELIVERY_ACTION_RESEND_WITH_NEW_KEY", "New key.", "Use this only if the request had no effect and the service answers the old key with a stored error. If an earlier attempt did take effect, the service acts twice.")),
  reason()]);
}

export async function showRequest(d) {
  const found = await get(`${branchOf(d, d.branch)}/delivery`).catch((problem) => ({ problem }));
  const box = h("dialog", { "aria-labelledby": "request-title" },
    h("form", { method: "dialog" }, h("h2", { id: "request-title" }, `Request to ${d.participant}`),
      found.problem ? h("p", { class: "wrong" }, found.problem.message) : [
        found.request ? h("pre", { class: "told", tabindex: 0 }, found.request) : h("p", {}, "decree keeps no request for this branch. It sends only the decision."),
        h("h2", {}, "Last answer"), h("pre", { class: "told", tabindex: 0 }, found.delivery.last_error || "The current leader has none.")],
      h("div", { class: "row end" }, h("button", { class: "primary", autofocus: true }, "Close"))));
  box.addEventListener("close", () => box.remove());
  document.body.append(box);
  box.showModal();
}

export const redirectDeliveries = (list) => dialog(`Redirect ${deliveryCount(list.length)}`,
  [h("p", {}, "decree publishes the waiting messages that have the old destination to the new one, and retries them now. Other messages do not change."),
    h("label", {}, "Old destination", h("input", { name: "from", autocomplete: "off", required: true, autofocus: true })),
    h("label", {}, "New destination", h("input", { name: "to", autocomplete: "off", required: true }))],
  "Redirect", ({ elements: { from, to } }) => updateDeliveries(list, "DELIVERY_ACTION_REDIRECT", "", "Applied the redirect to", { from: from.value.trim(), to: to.value.trim() }));

export function resolveDeliveries(list) {
  const commits = list.filter((d) => d.decision === "OUTCOME_COMMITTED").length;
  return confirm(`Resolve ${deliveryCount(list.length)}`, [
    `Participants: ${and([...new Set(list.map((d) => d.participant))])}. Commits: ${count(commits)}. Aborts: ${count(list.length - commits)}.`,
    "Resolving stops these deliveries, discards their requests and cannot be undone. It does not change any participant's data. An outcome that differs from the decision marks the transaction as damaged. To discard messages, resolve them as each transaction was decided.",
  ], `resolve ${list.length}`, "Resolve", (form) => updateDeliveries(list, form.elements.as.value, form.elements.reason.value, "Resolved"),
  [h("label", {}, "Actual outcome of the branches", h("select", { name: "as", required: true }, h("option", { value: "" }, "Select an outcome"),
    ["decided", "committed", "aborted"].map((as) => h("option", { value: `DELIVERY_ACTION_RESOLVE_AS_${as.toUpperCase()}` }, as === "decided" ? "as each transaction was decided" : as)))), reason()]);
}

export const removeParticipant = (name) => confirm("Remove a participant",
  ["New transactions will no longer be able to use this participant. It cannot be removed while it has unfinished transactions."], name, "Remove participant",
  (form) => send("DELETE", `/v1/participants/${encodeURIComponent(name)}${because(form)}`), [reason()]);

export const handOver = (to) => confirm("Transfer leadership",
  ["The new leader continues the transactions in progress. Clients see a brief pause."], to, "Transfer leadership",
  (form) => send("POST", "/v1/cluster:transferLeadership", { id: to, reason: form.elements.reason.value }), [reason()]);

export const removeNode = (id) => confirm("Remove a node",
  ["The node leaves the cluster, and can rejoin only with an empty data directory. With auto_admit, it erases its data and rejoins at its next start."], id, "Remove node",
  (form) => send("DELETE", `/v1/cluster/nodes/${encodeURIComponent(id)}${because(form)}`), [reason()]);

// firstTransaction registers a simulated participant, and shows a transaction with it.
export const firstTransaction = () => dialog("Run a test transaction",
  h("p", {}, "This registers a simulated participant named hello and commits a transaction with it. You can remove it afterwards on the Participants page."),
  "Run transaction", async () => {
    const known = (await get("/v1/participants")).participants.find((p) => p.name === "hello");
    if (known && known.driver !== "sim") throw new Error("A real participant named hello already exists, so the test transaction was not run.");
    if (!known) await send("PUT", "/v1/participants/hello", { driver: "sim", config: { success_rate: 1 } });
    const { txid } = await send("POST", "/v1/transactions", { branches: [{ participant: "hello", json: {} }] });
    location.hash = `#/tx/${txid}`;
  });

export const check = (name) => send("POST", `/v1/participants/${encodeURIComponent(name)}:check`, {});

// operator returns a button that calls a method of the API, or false if the caller's role may not
// call it. A caller who has not signed in is asked to do that first.
export const operator = (method, label, work, props = {}) => access.allows(method) && h("button", {
  ...props,
  onclick: async () => {
    if (!session.signedIn && access.state === undefined) await access.ask();
    if (!session.signedIn && access.state === "asks" && !(await signIn())) return;
    await work();
  },
}, label);
