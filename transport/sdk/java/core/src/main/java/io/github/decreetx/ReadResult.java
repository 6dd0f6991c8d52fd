package io.github.decreetx;

import java.util.List;
import java.util.Map;

/**
 * The result of a consistent read.
 *
 * @param position the read saw exactly the transactions that decree committed up to this position in its log
 * @param results what each branch returned, by participant
 * @param damaged the transactions with unresolved damage, which the read may have seen in part
 */
public record ReadResult(long position, Map<String, Object> results, List<String> damaged) {}
