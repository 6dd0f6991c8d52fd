// Who is using the web UI, and which methods of the API they may call. The node enforces
// the roles and limits. The UI uses them only to leave out controls that would fail.

import { get, session } from "./api.js";

const listeners = new Set();
let asks = 0; // counts requests, so that a late answer is ignored

// identify returns the state and the caller.
async function identify() {
  try {
    const { caller } = await get("/v1/cluster?caller=true");
    return { state: caller ? "identified" : "open", caller };
  } catch ({ status }) {
    return { state: status === 401 || status === 403 ? "asks" : undefined };
  }
}

export const access = {
  // state is "open" if the node has no TLS, "identified" if it knows the caller, "asks"
  // if it needs a token, and undefined if it has not answered.
  state: undefined,
  caller: undefined,
  pending: true, // until the first request with the current token has ended
  // allows reports whether to offer a method, such as "Transactions/Abort". Everything is offered
  // unless the node has named the caller's methods.
  allows(method) { return !this.caller || this.caller.methods.includes(method); },
  // manages reports whether the caller has full access to a participant, and uses whether it has any.
  manages(name) { return !this.caller?.limited || this.caller.participants.includes(name); },
  uses(name) { return this.manages(name) || [`${name}:catalogue`, "*:catalogue"].some((x) => this.caller.participants.includes(x)); },
  // partial is true if the cluster can have transactions that the caller does not see.
  get partial() { return Boolean(this.caller?.limited) || !this.allows("Live/WatchCluster"); },
  onChange(f) { listeners.add(f); },
  async ask() {
    const mine = ++asks;
    const { state, caller } = await identify();
    if (mine !== asks) return;
    Object.assign(access, { state, caller, pending: false });
    listeners.forEach((f) => f());
  },
};

session.onChange(() => {
  access.pending = true;
  access.ask();
});
