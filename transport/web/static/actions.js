// What an operator does: each after signing in, where the node asks who calls, and after
// typing what it is done to.

import { get, query, send, session } from "./api.js";
import { h } from "./dom.js";

// access is whether this node asks who calls: "open", "asks", or not known yet.
const listeners = new Set();
export const access = {
  state: undefined,
  onChange(f) { listeners.add(f); },
  async ask() {
    if (session.signedIn) return;
    const state = await get("/v1/participants").then(() => "open", ({ status }) => (status === 401 || status === 403 ? "asks" : access.state));
    if (state === access.state) return;
    access.state = state;
    listeners.forEach((f) => f());
  },
};

function dialog(title, content, label, done, danger) {
  return new Promise((resolve) => {
    const wrong = h("p", { class: "wrong", role: "alert" });
    const go = h("button", { class: danger ? "danger" : "primary", type: "submit" }, label);
    const form = h("form", {}, h("h2", { id: "dialog-title" }, title), content, wrong,
      h("div", { class: "row end" }, h("button", { type: "button", onclick: () => box.close() }, "Cancel"), go));
    const box = h("dialog", { "aria-labelledby": "dialog-title" }, form);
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

export const signIn = () => dialog("Sign in",
  [h("p", {}, "With a token of the role reader, to look, or operator, to act. It stays in this tab and is forgotten with it."),
    h("label", {}, "Token", h("input", { name: "token", type: "password", autocomplete: "off", required: true, autofocus: true }))],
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

// confirm asks for a word to be typed before it acts.
function confirm(title, told, typed, label, act, extra = []) {
  const field = h("input", { name: "typed", autocomplete: "off", spellcheck: "false", required: true });
  return dialog(title, [told.map((t) => h("p", {}, t)), extra,
    h("label", {}, h("span", {}, "Type ", h("code", {}, typed), " to go on"), field)], label,
  (form) => {
    if (field.value.trim() !== typed) throw new Error(`That is not ${typed}.`);
    return act(form);
  }, true);
}

const because = (form) => query({ reason: form.elements.reason.value });
const reason = () => h("label", {}, "Reason, for the record", h("input", { name: "reason", autocomplete: "off", maxlength: 400, required: true }));

export const abort = (tx) => confirm("Abort this transaction",
  ["It aborts unless it is decided already. Every branch is told so.", tx.txid], tx.txid.slice(-6), "Abort it",
  (form) => send("POST", `/v1/transactions/${tx.txid}:abort`, { reason: form.elements.reason.value, wait: "WAIT_DECISION" }), [reason()]);

const fates = {
  BRANCH_FATE_PREPARED: "holds the branch, prepared, and waits",
  BRANCH_FATE_COMMITTED: "says that the branch is committed",
  BRANCH_FATE_ABORTED: "says that the branch is aborted",
};

const branchOf = (tx, number) => `/v1/transactions/${tx.txid}/branches/${number}`;

// examine asks a participant what became of a branch.
export async function examine(tx, number, participant) {
  const found = await send("POST", `${branchOf(tx, number)}:examine`, {}).catch((problem) => ({ error: problem.message }));
  return `${participant} ${found.error ? `could not be asked: ${found.error}` : fates[found.fate] ?? "has no proof either way"}.`;
}

// resolve takes an operator's word for what became of a branch, and has its participant asked
// meanwhile: one that is down takes its time.
export function resolve(tx, number, participant) {
  const decision = /COMMIT/.test(tx.state) ? "commit" : "abort";
  const found = h("span", { role: "status" }, `${participant} is asked what became of the branch.`);
  examine(tx, number, participant).then((words) => { found.textContent = words; });
  return confirm(`Resolve branch ${number}`, [
    [`The decision is to ${decision}. `, found],
    `This is the last resort. Where ${participant} can be started or mended, do that: decree then tells it by itself.`,
    "The decision stays as it is. Your word ends what is owed to the branch, changes nothing in its data, and cannot be taken back; a word against the decision marks the transaction as damaged.",
  ], tx.txid.slice(-6), "Resolve it", (form) => send("POST", `${branchOf(tx, number)}:resolve`, { as: form.elements.as.value, reason: form.elements.reason.value }),
  [h("label", {}, "It is", h("select", { name: "as", required: true }, h("option", { value: "" }, "choose"),
    h("option", { value: "OUTCOME_COMMITTED" }, "committed"), h("option", { value: "OUTCOME_ABORTED" }, "aborted"))), reason()]);
}

export const removeParticipant = (name) => confirm("Remove a participant",
  ["No new transaction can name it. It is refused while an unfinished transaction touches it."], name, "Remove it",
  (form) => send("DELETE", `/v1/participants/${encodeURIComponent(name)}${because(form)}`), [reason()]);

export const handOver = (to) => confirm("Transfer leadership",
  ["Transactions under way go on under the next leader; clients wait some milliseconds."], to, "Hand over",
  (form) => send("POST", "/v1/cluster:transferLeadership", { id: to, reason: form.elements.reason.value }), [reason()]);

export const removeNode = (id) => confirm("Remove a node",
  ["It leaves the cluster for good: to return, it needs a new id and an empty directory."], id, "Remove it",
  (form) => send("DELETE", `/v1/cluster/nodes/${encodeURIComponent(id)}${because(form)}`), [reason()]);

// firstTransaction registers a simulated participant, and shows a transaction with it.
export const firstTransaction = () => dialog("A first transaction",
  h("p", {}, "This registers hello, a participant that is simulated in the leader's process, and commits a transaction with it. Remove it afterwards, under Participants."),
  "Run it", async () => {
    const known = (await get("/v1/participants")).participants.find((p) => p.name === "hello");
    if (known && known.driver !== "sim") throw new Error("A real participant is called hello, and is left alone.");
    if (!known) await send("PUT", "/v1/participants/hello", { driver: "sim", config: { success_rate: 1 } });
    const { txid } = await send("POST", "/v1/transactions", { branches: [{ participant: "hello", json: {} }] });
    location.hash = `#/tx/${txid}`;
  });

export const check = (name) => send("POST", `/v1/participants/${encodeURIComponent(name)}:check`, {});

// operator wraps a button's work: who is not signed in is asked first.
export const operator = (label, work, props = {}) => h("button", {
  ...props,
  onclick: async () => {
    if (!session.signedIn && access.state === undefined) await access.ask();
    if (!session.signedIn && access.state === "asks" && !(await signIn())) return;
    await work();
  },
}, label);
