package com.example.shop.billing;

import jakarta.persistence.CheckConstraint;
import jakarta.persistence.Column;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.GenerationType;
import jakarta.persistence.Id;
import jakarta.persistence.Table;

@Entity
@Table(name = "invoice")
public class Invoice {
    @Id
    @GeneratedValue(strategy = GenerationType.IDENTITY)
    private Long id;
    private long orderId;
    @Column(check = @CheckConstraint(constraint = "cents > 0"))
    private int cents;

    protected Invoice() {}

    public Invoice(long orderId, int cents) {
        this.orderId = orderId;
        this.cents = cents;
    }
}
