package io.github.decreetx;

/**
 * What a transaction can do beyond JTA. Each method but label and abort makes it a decree transaction, even with one database. If one
 * of those fails, the transaction aborts even if you catch the exception. {@link Json} describes payloads and results.
 */
public interface DecreeTransaction {
    /** The HTTP header that carries a transaction to another service. */
    String HEADER = "Decree-Transaction";

    /** Returns the transaction's ID. */
    String txid();

    /** Returns the value of {@link #HEADER}. It contains a secret, so do not log it. */
    String header();

    /**
     * Adds a branch that decree runs at commit. An unknown participant or an invalid payload may be reported only then. Another call
     * for the same message broker appends to its messages.
     */
    void add(String participant, Object payload);

    /** Prepares a branch now and returns its result. Throws AbortedException if the participant votes no. */
    Object prepare(String participant, Object payload);

    /**
     * Sets a label by which the transaction can be found, with the value's toString as its text. It makes no call, so an invalid label
     * fails the next call to decree. It has no effect in a joined block, or in a transaction that never calls decree.
     */
    void label(String name, Object value);

    /**
     * Marks the transaction for rollback, like JTA's setRollbackOnly, with a reason that decree records. A block is not run again,
     * and throws AbortedException when its function returns.
     */
    void abort(String reason);
}
