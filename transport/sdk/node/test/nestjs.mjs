// These tests run the NestJS example, which "npm run setup" compiles, and @nestjs-cls/transactional.
import assert from "node:assert/strict";
import { test } from "node:test";
import { simulate } from "@decree-tx/client";
import { ClsPluginTransactional, Propagation, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import { NestFactory } from "@nestjs/core";
import { getDataSourceToken } from "@nestjs/typeorm";
import { ClsModule } from "nestjs-cls";
import { AppModule } from "./nestjs-example.mjs";
import { newID, openFor, outOfStock, refused } from "./setup.mjs";

const options = { logger: false, abortOnError: false, forceCloseConnections: true };

async function startExample(t) {
  const app = await NestFactory.create(AppModule, options);
  t.after(() => app.close());
  await app.listen(0, "127.0.0.1");
  const url = `${await app.getUrl()}/shops/7/orders`;
  const post = (order, headers) => fetch(url, { method: "POST", headers: { "content-type": "application/json", ...headers }, body: JSON.stringify(order) });
  return { app, post };
}

test("each concurrent request to the example commits in both databases or in neither", async (t) => {
  const { app, post } = await startExample(t);
  const sources = [undefined, "billing"].map((name) => app.get(getDataSourceToken(name)));
  const cases = [{ want: [201, 1, 1] }, { preview: true, want: [201, 0, 0] }, { invoiced: true, want: [500, 0, 0] }];
  await Promise.all([...cases, ...cases, ...cases].map(async ({ preview, invoiced, want }) => {
    const id = newID();
    if (invoiced) await sources[1].query("INSERT INTO item VALUES ($1, 'earlier')", [id]);
    const { status } = await post({ id, note: "tea", preview });
    assert.deepEqual([status, ...await Promise.all(sources.map((source) => source.manager.countBy("item", { id, note: "tea" })))], want);
  }));
});

test("the example labels its transactions, and replays a request with the same Idempotency-Key", async (t) => {
  const { post } = await startExample(t);
  using simulation = simulate();
  const order = { id: newID(), note: "tea" };
  const responses = await Promise.all([1, 2].map(() => post(order, { "idempotency-key": "é".repeat(300) })));
  assert.deepEqual(await Promise.all(responses.map((response) => response.json())), [order, order]);
  assert.deepEqual(simulation.transactions.map(({ labels }) => labels), [{ app: "shop", route: "POST /shops/:shop/orders", order: String(order.id) }]);
});

test("@nestjs-cls/transactional runs inside an ambient block, and is refused around one", async (t) => {
  const db = await openFor(t, "typeorm");
  const imports = [{ module: class Sources {}, providers: [{ provide: "source", useValue: db.root }], exports: ["source"] }];
  const plugin = new ClsPluginTransactional({ imports, adapter: new TransactionalAdapterTypeOrm({ dataSourceToken: "source" }) });
  const app = await NestFactory.createApplicationContext({ module: class App {}, imports: [ClsModule.forRoot({ plugins: [plugin] })] }, options);
  t.after(() => app.close());
  const host = app.get(TransactionHost);
  const ids = [newID(), newID(), newID()];
  const write = (i) => db.insert(host.tx, ids[i], "tea");
  const run = (work) => db.run(work);
  const service = () => write(0).then(() => host.withTransaction(async () => {
    await write(1);
    await assert.rejects(host.withTransaction(Propagation.Nested, () => write(2).then(outOfStock)), /out of stock/);
  }));
  await host.withTransaction(() => assert.rejects(run(service), refused(/would commit without the block/)));
  await assert.rejects(run(() => service().then(outOfStock)), /out of stock/);
  assert.deepEqual(await Promise.all(ids.map(db.exists)), [false, false, false]);
  await run(service);
  assert.deepEqual(await Promise.all(ids.map(db.exists)), [true, true, false]);
});
