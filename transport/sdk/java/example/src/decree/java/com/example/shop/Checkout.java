package com.example.shop;

import io.github.decreetx.Decree;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;

/** Adds an idempotency key and a label, which JTA lacks. */
@RestController
class Checkout {
    private final Decree decree;
    private final Shop shop;

    Checkout(Decree decree, Shop shop) {
        this.decree = decree;
        this.shop = shop;
    }

    /** Orders a cart once, however often the request is repeated. */
    @PostMapping("/carts/{id}/order")
    Object order(@PathVariable long id, @RequestBody Shop.Cart cart) {
        return decree.block().label("cart", id).runOnce("cart-" + id, tx -> {
            long order = shop.placeOrder(cart);
            tx.label("order", order);
            return order;
        }).value();
    }
}
