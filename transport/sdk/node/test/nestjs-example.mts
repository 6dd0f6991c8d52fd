// A NestJS application that writes an order and its invoice to two databases. Its service knows nothing about decree.
import { AbortedError, Client, currentTransaction, nestLabels, nestRoute, typeorm } from "@decree-tx/client";
import {
  Body, type CallHandler, ConflictException, Controller, type ExecutionContext, Injectable, Module, type NestInterceptor, Post,
  ServiceUnavailableException, UseInterceptors,
} from "@nestjs/common";
import { InjectDataSource, InjectRepository, TypeOrmModule } from "@nestjs/typeorm";
import { hash } from "node:crypto";
import { lastValueFrom, of } from "rxjs";
import { Column, DataSource, Entity, PrimaryColumn, Repository } from "typeorm";

@Entity("item")
class Item {
  @PrimaryColumn("bigint") id!: number;
  @Column() note!: string;
}

@Injectable()
class OrdersService {
  constructor(
    @InjectRepository(Item) private readonly orders: Repository<Item>,
    @InjectRepository(Item, "billing") private readonly invoices: Repository<Item>,
  ) {}

  async place(id: number, note: string): Promise<Item> {
    const order = await this.orders.save({ id, note });
    await this.invoices.insert({ id, note });
    return order;
  }
}

const decree = new Client();

@Injectable()
export class Atomic implements NestInterceptor {
  constructor(
    @InjectDataSource() private readonly orders: DataSource,
    @InjectDataSource("billing") private readonly billing: DataSource,
  ) {}

  async intercept(context: ExecutionContext, next: CallHandler) {
    const { headers, method, url, user, session } = context.switchToHttp().getRequest();
    const sent = headers["idempotency-key"];
    const known = user || headers.authorization || Object.keys(session ?? {}).some((name) => name !== "cookie");
    if (sent && known && user?.id == null) throw new Error("Atomic needs the user's ID in request.user.id");
    const options = {
      orders: typeorm(this.orders),
      billing: typeorm(this.billing),
      key: sent ? hash("sha256", JSON.stringify([user?.id, method, url, sent])) : undefined,
      labels: nestLabels("shop", context),
    };
    try {
      return of(await decree.transaction(options, () => nestRoute(context, () => lastValueFrom(next.handle()))));
    } catch (error) {
      if (!(error instanceof AbortedError)) throw error;
      throw error.reason.retry ? new ServiceUnavailableException() : new ConflictException(error.reason.values);
    }
  }
}

@Controller("shops/:shop/orders")
class OrdersController {
  constructor(private readonly service: OrdersService) {}

  @Post()
  @UseInterceptors(Atomic)
  async create(@Body() body: { id: number; note: string; preview?: boolean }) {
    currentTransaction().label({ order: body.id });
    const order = await this.service.place(body.id, body.note);
    if (body.preview) currentTransaction().abort("only a preview");
    return order;
  }
}

@Module({
  imports: [
    TypeOrmModule.forRoot({ type: "postgres", url: process.env.ORDERS_URL, entities: [Item], poolSize: 2 }),
    TypeOrmModule.forRoot({ name: "billing", type: "postgres", url: process.env.BILLING_URL, entities: [Item], poolSize: 2 }),
    TypeOrmModule.forFeature([Item]),
    TypeOrmModule.forFeature([Item], "billing"),
  ],
  controllers: [OrdersController],
  providers: [OrdersService],
})
export class AppModule {}
