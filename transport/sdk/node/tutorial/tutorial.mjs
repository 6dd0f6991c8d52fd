// The program of docs/start/tutorial.md. Run it from the top of the clone.
import { execFileSync } from "node:child_process";
import { Client, pg } from "@decree-tx/client";
import { Pool } from "pg";

const decree = new Client();
const ordersPool = new Pool({ connectionString: process.env.ORDERS_URL });
const stockPool = new Pool({ connectionString: process.env.STOCK_URL });

class OutOfStock extends Error {}

/**
 * @param {string} item
 * @param {number} quantity
 */
async function order(item, quantity) {
  try {
    // The block commits in both databases when the function returns. An error rolls both back.
    await decree.transaction({ orders: pg(ordersPool), stock: pg(stockPool) }, async ({ orders, stock }) => {
      await orders.query("INSERT INTO orders (item, quantity) VALUES ($1, $2)", [item, quantity]);
      const taken = await stock.query(
        "UPDATE stock SET quantity = quantity - $2 WHERE item = $1 AND quantity >= $2", [item, quantity]);
      if (taken.rowCount === 0) throw new OutOfStock();
    });
    console.log(`${quantity} ${item}: committed`);
  } catch (error) {
    if (!(error instanceof OutOfStock)) throw error;
    console.log(`${quantity} ${item}: aborted, out of stock`);
  }
}

/** @param {string} command */
function cluster(command) {
  execFileSync("scripts/cluster.sh", ["-d", "data/tutorial", command], { stdio: "inherit" });
}

await order("tea", 3);
await order("tea", 1000);
cluster("kill-leader");
try {
  await order("tea", 4); // The library waits for the new leader.
} finally {
  cluster("restart");
}
await Promise.all([ordersPool.end(), stockPool.end()]);
