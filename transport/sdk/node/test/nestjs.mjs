// These tests run the NestJS example, which "npm run setup" compiles, and @nestjs-cls/transactional.
import assert from "node:assert/strict";
import { test } from "node:test";
import { simulate } from "@decree-tx/client";
import { ClsPluginTransactional, Propagation, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import { ClassSerializerInterceptor, Controller, Module, Post, RequestTimeoutException, Res, UseInterceptors } from "@nestjs/common";
import { NestFactory, Reflector } from "@nestjs/core";
import { getDataSourceToken } from "@nestjs/typeorm";
import { Exclude, Expose, Transform } from "class-transformer";
import { ClsModule } from "nestjs-cls";
import { from, race } from "rxjs";
import { AppModule, Atomic } from "./nestjs-example.mjs";
import { decree, gate, newID, openFor, outOfStock, refused } from "./setup.mjs";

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

/** Serves a function as a route in the example's interceptor, with a simulated cluster and no database. */
async function startRoute(t, route, { before = [], after = [], parameter, login } = {}) {
  const simulation = simulate({}, { databases: false });
  t.after(() => simulation.stop());
  class Routes {
    create(response) {
      return route(response);
    }
  }
  class App {}
  const atomic = new Atomic({}, {});
  const blocks = [];
  const recording = { intercept: (...args) => (blocks.push(atomic.intercept(...args)), blocks.at(-1)) };
  parameter?.(Routes.prototype, "create", 0);
  Reflect.decorate([Post(), UseInterceptors(...before, recording, ...after)], Routes.prototype, "create", Object.getOwnPropertyDescriptor(Routes.prototype, "create"));
  Controller()(Routes);
  Module({ controllers: [Routes] })(App);
  const app = await NestFactory.create(App, options);
  t.after(() => app.close());
  app.use((request, _, next) => (Object.assign(request, login?.()), next()));
  await app.listen(0, "127.0.0.1");
  const post = async (headers) => fetch(await app.getUrl(), { method: "POST", headers });
  return { post, blocks, outcomes: () => simulation.transactions.map(({ outcome }) => outcome) };
}

const keyed = { "idempotency-key": "1" };

test("a replay cannot send a property that the serializer hides", async (t) => {
  class User {
    name = "tea";
    password = "secret";
  }
  Exclude()(User.prototype, "password");
  const serializer = [new ClassSerializerInterceptor(new Reflector())];
  await t.test("a serializer around the block", async (t) => {
    const { post, blocks, outcomes } = await startRoute(t, () => [new User()], { before: serializer });
    assert.deepEqual(await (await post()).json(), [{ name: "tea" }]);
    assert.deepEqual([(await post(keyed)).status, outcomes()], [500, ["committed", "aborted"]]);
    await assert.rejects(blocks[1], refused(/User\.password; .*ClassSerializerInterceptor after/));
  });
  await t.test("another one inside it", async (t) => {
    const { post, outcomes } = await startRoute(t, () => new User(), { before: serializer, after: serializer });
    for (const request of ["first", "replay"]) assert.deepEqual(await (await post(keyed)).json(), { name: "tea" }, request);
    assert.deepEqual(outcomes(), ["committed"]);
  });
});

test("a value is stored unless class-transformer hides one of its properties", async (t) => {
  const simulation = simulate();
  t.after(() => simulation.stop());
  const store = (onProperty, onClass, value = "secret") => {
    class Base {}
    class User extends Base {}
    onProperty?.(Base.prototype, "password");
    onClass?.(User);
    return decree.transaction({ key: `user-${newID()}` }, () => ({ user: Object.assign(new User(), { password: value ?? undefined }) }));
  };
  const mask = () => "***";
  for (const hidden of [[Exclude({ toPlainOnly: true })], [undefined, Exclude()], [Expose({ groups: ["admin"] })], [Transform(mask, { toPlainOnly: true })]]) {
    await assert.rejects(store(...hidden), refused(/User\.password/));
  }
  for (const shown of [[], [Exclude(), undefined, null], [Exclude({ toClassOnly: true })], [Expose(), Exclude()], [Transform(String)]]) await store(...shown);
});

test("users cannot share an Idempotency-Key", async (t) => {
  let user, session;
  const { post } = await startRoute(t, () => ({ user }), { login: () => ({ user, session }) });
  for (user of [undefined, { id: 0 }, { id: 1 }]) assert.deepEqual((await (await post(keyed)).json()).user, user);
  user = { sub: 2 };
  assert.deepEqual([(await post(keyed)).status, (await post()).status], [500, 201]);
  user = undefined;
  assert.equal((await post({ ...keyed, authorization: "Bearer 3" })).status, 500);
  session = { cookie: {} }; // express-session gives this to every request.
  assert.equal((await post(keyed)).status, 201);
  session.userId = 4;
  assert.deepEqual([(await post(keyed)).status, (await post()).status], [500, 201]);
});

test("a route with @Res() does not run unless NestJS sends its response", async (t) => {
  for (const [passthrough, want] of [[false, [500, 0, "aborted"]], [true, [201, 1, "committed"]]]) {
    await t.test(`passthrough: ${passthrough}`, async (t) => {
      const route = t.mock.fn((response) => void (passthrough ? response.set("location", "/1") : response.json({})));
      const { post, outcomes } = await startRoute(t, route, { parameter: Res({ passthrough }) });
      assert.deepEqual([(await post()).status, route.mock.callCount(), ...outcomes()], want);
    });
  }
});

test("a block aborts if an earlier interceptor has answered with a timeout", async (t) => {
  const [started, answered] = [gate(), gate()];
  const timeout = { intercept: (_, next) => race(next.handle(), from(started.then(() => Promise.reject(new RequestTimeoutException())))) };
  const { post, blocks, outcomes } = await startRoute(t, () => (started.open(), answered), { before: [timeout] });
  assert.equal((await post()).status, 408);
  answered.open();
  await assert.rejects(blocks[0], refused(/responded before the commit/));
  assert.deepEqual(outcomes(), ["aborted"]);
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
