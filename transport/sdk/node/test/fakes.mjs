// Scripted nodes and a recording pool, for failures that a real cluster cannot produce on demand.
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";

export const TXID = "01890a5d-ac96-774b-bcce-b302099a8057";
export const SECRET = "0123456789abcdef";
export const committed = { outcome: "committed", txid: TXID };
export const aborted = (retry = false) => ({
  outcome: "aborted",
  txid: TXID,
  reason: { code: "vote", participant: "payments", detail: "declined", retry },
});

// A reply is either the body of a 200 response or a function that handles the response itself.
export const failure = (status, reason, headers = {}) => (response) =>
  response.writeHead(status, headers).end(JSON.stringify({ reason, message: reason.toLowerCase() }));
export const busy = (participant, delay = "1ms") => (response) =>
  response.writeHead(429, { "retry-after": "3600" }).end(JSON.stringify({ reason: "BUSY", message: "busy", retry_after: delay, participant }));
export const disconnect = (response) => response.destroy();
export const silence = () => {};

// Starts a node that gives the replies in order and then repeats the last one.
export async function startNode(t, replies, log = []) {
  const node = { requests: [], connections: 0 };
  const server = createServer(async (request, response) => {
    const verb = request.url.split(":")[1] ?? "submit";
    const reply = replies[Math.min(node.requests.push(await json(request)), replies.length) - 1];
    log.push(`:${verb}`);
    if (typeof reply === "function") reply(response);
    else response.end(JSON.stringify(reply));
  });
  server.on("connection", () => node.connections++);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  node.url = `http://127.0.0.1:${server.address().port}`;
  return node;
}

// Returns a pool in the shape of pg's that logs each statement and fails the given one.
export function fakePool(log, failing) {
  class Client {
    on() {}
    off() {}
    release(destroy) {
      log.push(destroy ? "destroy" : "release");
    }
    async query(sql) {
      log.push(sql);
      if (sql === failing) throw new Error(`${sql} failed`);
    }
  }
  return new class Pool {
    totalCount = 0;
    Client = Client;
    query() {}
    async connect() {
      return new Client();
    }
  }();
}
