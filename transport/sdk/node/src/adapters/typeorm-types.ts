import type { DriverConnection } from "./driver.js";

export interface Manager {
  /** TypeORM 0.3 calls it connection. */
  dataSource?: object;
  connection?: object;
  queryRunner?: QueryRunner;
  transaction(...args: unknown[]): Promise<unknown>;
  createQueryBuilder(...args: unknown[]): unknown;
}

export interface QueryRunner {
  manager: Manager;
  readonly broadcaster: { broadcast(event: string, ...args: unknown[]): Promise<void> };
  readonly isReleased: boolean;
  transactionDepth: number;
  connect(): Promise<DriverConnection>;
  release(): Promise<void>;
  query(sql: string, ...args: unknown[]): Promise<unknown>;
  startTransaction(isolation?: string): Promise<void>;
  commitTransaction(): Promise<void>;
  rollbackTransaction(): Promise<void>;
}

export interface DataSource<M> {
  readonly options: { type: string; isolationLevel?: string };
  readonly manager: M;
  readonly subscribers: { afterTransactionCommit?: unknown }[];
  createQueryRunner(mode: "master"): unknown;
}

export interface Source extends DataSource<Manager> {
  readonly driver: { postgres?: unknown; mysql?: unknown };
  createQueryRunner(mode: "master"): QueryRunner;
  transaction(...args: unknown[]): Promise<unknown>;
  createEntityManager(runner: QueryRunner): Manager;
}
