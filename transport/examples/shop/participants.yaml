# The participants in a checkout. Register them with: decree participant apply -f participants.yaml

orders: # PostgreSQL
  driver: postgres
  dsn: env:ORDERS_DSN
  catalogue:
    order:
      sql: INSERT INTO orders (number, item, cents) VALUES ($1, $2, $3) RETURNING id
      params: [number, item, cents]
      returns: order

stock: # MariaDB or MySQL
  driver: mysql
  dsn: env:STOCK_DSN
  catalogue:
    take:
      sql: UPDATE stock SET quantity = quantity - ? WHERE item = ? AND quantity >= ?
      params: [quantity, item, quantity]
      expect_rows: 1
    note:
      sql: INSERT INTO taken (number, item, quantity) VALUES (?, ?, ?)
      params: [number, item, quantity]

payments: # a provider that supports authorize, capture and void
  driver: service
  url: http://127.0.0.1:8080
  keeps_keys: 24h
  prepare_last: true # authorize the card only if the order is new and in stock
  prepare: {post: /authorizations, no: [402], body: {order: "{{payload.number}}", cents: "{{payload.cents}}"}}
  commit: {post: "/authorizations/{{result.id}}/capture", lost: [410]}
  abort: {post: "/authorizations/{{result.id}}/void"}

warehouse: # receives a NATS message after an order commits
  driver: nats
  servers: ["127.0.0.1:4222"]
