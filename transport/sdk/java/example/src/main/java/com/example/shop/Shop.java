package com.example.shop;

import com.example.shop.billing.Invoice;
import com.example.shop.billing.Invoices;
import com.example.shop.orders.Order;
import com.example.shop.orders.Orders;
import java.util.List;
import javax.sql.DataSource;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;

@RestController
public class Shop {
    private final Orders orders;
    private final Invoices invoices;
    private final List<JdbcTemplate> warehouses;

    public record Cart(String item, int cents) {}

    Shop(Orders orders, Invoices invoices, @Qualifier("warehouse") ObjectProvider<DataSource> warehouses) {
        this.orders = orders;
        this.invoices = invoices;
        this.warehouses = warehouses.stream().map(JdbcTemplate::new).toList();
        this.warehouses.forEach(warehouse -> warehouse.execute("CREATE TABLE IF NOT EXISTS pick (order_id bigint PRIMARY KEY)"));
    }

    /** Uses one database. */
    @PostMapping("/samples")
    @Transactional
    public long sendSample(@RequestBody Cart cart) {
        return orders.save(new Order(cart.item())).getId();
    }

    /** Uses two databases. An invoice without a positive amount is invalid, and takes the order with it. */
    @PostMapping("/orders")
    @Transactional
    public long placeOrder(@RequestBody Cart cart) {
        Order order = orders.save(new Order(cart.item()));
        invoices.save(new Invoice(order.getId(), cart.cents()));
        return order.getId();
    }

    /** Also uses the database of each warehouse. */
    @PostMapping("/deliveries")
    @Transactional
    public long placeAndDeliver(@RequestBody Cart cart) {
        long order = placeOrder(cart);
        warehouses.forEach(warehouse -> warehouse.update("INSERT INTO pick VALUES (?)", order));
        return order;
    }
}
