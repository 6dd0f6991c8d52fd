package io.github.decreetx;

/** A participant did not carry out the decision. Do not retry; give the txid to an operator. */
public final class DamagedException extends DecreeException {
    private static final long serialVersionUID = 1;

    private final boolean committed;
    private final String damage;

    DamagedException(String txid, boolean committed, String damage, Throwable cause) {
        super(describe(txid) + " was " + (committed ? "committed" : "aborted") + " with damage (" + damage
                + "); an operator must repair it", txid, cause);
        this.committed = committed;
        this.damage = damage;
    }

    /** Returns whether decree's decision was to commit. */
    public boolean committed() {
        return committed;
    }

    /** Returns "heuristic-abort", "heuristic-commit" or "heuristic-hazard". */
    public String damage() {
        return damage;
    }
}
