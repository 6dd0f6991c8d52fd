// @ts-check
// Moves money between two banks, each order once, whatever breaks on the way.
//
// node transfer.mjs [NODE...] reads orders as "KEY PAYER PAYEE AMOUNT", one a line, and tells
// what became of each.
import { createInterface } from 'node:readline';
import { setTimeout } from 'node:timers/promises';

const nodes = process.argv.length > 2 ? process.argv.slice(2) : ['http://127.0.0.1:7201', 'http://127.0.0.1:7202', 'http://127.0.0.1:7203'];
let turn = 0; // whose it is to be asked; the next request begins with the node that answered

/**
 * Asks one node after the other until the answer is definite: with the key that is safe.
 * @param {string} key
 * @param {object} transaction
 * @returns {Promise<{outcome: string, txid: string, damage?: string, results?: any, reason?: {detail: string}}>}
 */
async function submit(key, transaction) {
  while (true) {
    const [status, answer] = await fetch(`${nodes[turn % nodes.length]}/v1/transactions`, {
      method: 'POST', headers: { 'Idempotency-Key': key }, body: JSON.stringify(transaction), signal: AbortSignal.timeout(10_000),
    })
      .then(async (response) => [response.status, await response.json()])
      .catch(() => [503]); // the node is gone, or its answer is lost: the next node knows
    if (status === 200) {
      const pending = answer.outcome === 'committed' && answer.owed; // a branch can still be lost
      if (answer.damage || !(pending || answer.reason?.retry)) return answer; // damaged, committed everywhere, or rejected permanently
    }
    if (status !== 200 && status < 500 && status !== 429) throw new Error(answer.message); // a mistake in the request
    turn++;
    await setTimeout(500);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [key, payer, payee, amount] = line.split(' ');
  const debit = [{ op: 'add', key: payer, amount: -amount, min: 0 }, { op: 'get', key: payer }];
  const credit = [{ op: 'add', key: payee, amount: +amount }];
  const { outcome, txid, damage, results, reason } = await submit(key, {
    branches: [{ participant: 'bank-a', json: { ops: debit } }, { participant: 'bank-b', json: { ops: credit } }],
  });
  if (damage) console.log(key, 'damaged', txid); // only one bank may have booked it: alert an operator
  else if (outcome === 'committed') console.log(key, 'committed', results['bank-a'][payer]);
  else console.log(key, 'aborted', reason?.detail); // nothing has moved, and asking again changes nothing
}
