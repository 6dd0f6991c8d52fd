package io.github.decreetx;

import java.util.Locale;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Finds the statements in an application's SQL that would end its transaction, close decree's cursor, or write. */
final class SqlText {
    private static final String[] KEYWORDS = {"commit", "rollback", "end", "abort", "prepare"};
    private static final Pattern ENDING =
            Pattern.compile("(?:commit|end|abort|prepare transaction(?! as | \\()|rollback(?!(?: work| transaction)? to )) ");
    private static final Pattern CLOSE_ALL = Pattern.compile("close all ");
    private static final Pattern CONTROL = Pattern.compile("(?:savepoint|release|rollback|set transaction) ");
    private static final Pattern FUNCTION = Pattern.compile("create (or replace )?(function|procedure) ");
    /** A statement that starts with any other word is a write. */
    private static final Set<String> READS = Set.of("select", "with", "values", "table", "show", "describe", "desc", "explain", "declare", "fetch",
            "close", "set", "reset", "use", "pragma", "begin", "start", "savepoint", "release", "rollback", "commit", "deallocate", "discard",
            "listen", "(", ";");
    /** One of these makes a read a write, unless it follows a word of NOT_A_CHANGE, as in FOR UPDATE. */
    private static final Set<String> CHANGES = Set.of("into", "update", "delete", "create");
    private static final Set<String> NOT_A_CHANGE = Set.of(".", "as", "for", "key", "show");
    private static final Pattern PLAIN_QUERY = Pattern.compile("(?is)select\\b(?!.*?(?:\\b(?:into|update|delete)\\b|;))");
    private static final Pattern LOCK = Pattern.compile("(?i)\\bfor\\s+update\\b");
    private static final String NAME_START = "A-Za-z_\\x{80}-\\x{10ffff}";
    /** A token is a line comment, the start of a block comment or of an escape string, a dollar quote, a word, or one other character. */
    private static final Pattern TOKEN = Pattern.compile(
            "--[^\\r\\n]*|/\\*|[eE]'|\\$(?:[N][N\\d]*+)?\\$|[N][N\\d$]*|\\S".replace("N", NAME_START));
    private static final Pattern COMMENT_MARK = Pattern.compile("/\\*|\\*/");
    /** An escape string continues after an escaped character, a doubled quote, or two quotes with only space and comments between them. */
    private static final Pattern ESCAPE_MARK = Pattern.compile("\\\\.|'(?:\\s++|--[^\\r\\n]*+)*+'|'", Pattern.DOTALL);
    /** MySQL executes the text of a comment that starts with an exclamation mark. */
    private static final Pattern MYSQL_COMMENT =
            Pattern.compile("(?:#|--(?!\\S))[^\\n]*|/\\*M?!\\d*|/\\*.*?(?:\\*/|$)|\\*/", Pattern.DOTALL);
    private static final Pattern MYSQL_QUOTED_OR_COMMENT =
            Pattern.compile("'(?:[^'\\\\]++|\\\\.)*+'|\"(?:[^\"\\\\]++|\\\\.)*+\"|`[^`]*+`|" + MYSQL_COMMENT, Pattern.DOTALL);
    /** ENDING needs no more than the first few words of a statement. */
    private static final int HEAD_LENGTH = 40;

    private final String sql;
    private int at;

    private SqlText(String sql) {
        this.sql = sql;
    }

    /**
     * PostgreSQL commits whatever follows such a statement, even in the same query, so it has to be found before it is sent.
     * MySQL rejects it inside an XA transaction, and quotes strings differently, so only the first statement is read there.
     */
    static boolean endsTransaction(boolean postgres, String sql) {
        String lower = sql.toLowerCase(Locale.ROOT);
        for (String keyword : KEYWORDS) {
            if (lower.contains(keyword)) {
                return new SqlText(postgres ? sql : MYSQL_COMMENT.matcher(sql).replaceAll(" ")).scan(postgres, ENDING);
            }
        }
        return false;
    }

    /** Returns whether every statement in the text is a read, with both PostgreSQL's and MySQL's quotes. It cannot see into functions. */
    static boolean onlyReads(String sql) {
        return PLAIN_QUERY.matcher(sql).lookingAt()
                || new SqlText(sql).onlyReads() && new SqlText(MYSQL_QUOTED_OR_COMMENT.matcher(sql).replaceAll(" ")).onlyReads();
    }

    private boolean onlyReads() {
        String previous = ";";
        for (String token = nextToken(); token != null; token = nextToken()) {
            if (previous.equals(";") ? !READS.contains(token) : CHANGES.contains(token) && !NOT_A_CHANGE.contains(previous)) {
                return false;
            }
            previous = token;
        }
        return true;
    }

    static boolean locksRows(String sql) {
        return LOCK.matcher(sql).find();
    }

    /** Returns whether a savepoint around the text would change its meaning. */
    static boolean controlsTransaction(String sql) {
        return new SqlText(sql).scan(true, CONTROL);
    }

    static boolean closesAllCursors(String sql) {
        return sql.toLowerCase(Locale.ROOT).contains("close") && new SqlText(sql).scan(true, CLOSE_ALL);
    }

    private boolean scan(boolean postgres, Pattern wanted) {
        StringBuilder head = new StringBuilder();
        String previous = "";
        boolean inFunctionBody = false;
        for (String token = nextToken(); token != null; token = nextToken()) {
            if (token.equals(";")) {
                if (wanted.matcher(head).lookingAt() || !postgres) {
                    break;
                }
                if (!inFunctionBody) {
                    head.setLength(0);
                }
            } else if (head.length() < HEAD_LENGTH) {
                head.append(token).append(' ');
            }
            // The semicolons and the END of CREATE FUNCTION ... BEGIN ATOMIC belong to that statement.
            if (previous.equals("begin") && token.equals("atomic")) {
                inFunctionBody = FUNCTION.matcher(head).lookingAt();
            } else if (token.equals("end") && (previous.equals(";") || previous.equals("atomic"))) {
                inFunctionBody = false;
            }
            previous = token;
        }
        return wanted.matcher(head).lookingAt();
    }

    /** Returns PostgreSQL's next token that is not a comment in lower case, or null. Of quoted text, it returns only the opening quote. */
    private String nextToken() {
        String token = next(TOKEN);
        while (token != null && (token.equals("/*") || token.startsWith("--"))) {
            int depth = token.equals("/*") ? 1 : 0;
            while (depth > 0) {
                depth += "/*".equals(next(COMMENT_MARK)) ? 1 : -1;
            }
            token = next(TOKEN);
        }
        if ("e'".equalsIgnoreCase(token)) {
            String mark;
            do {
                mark = next(ESCAPE_MARK);
            } while (mark != null && !mark.equals("'"));
        } else if (token != null && (token.equals("'") || token.equals("\"") || token.length() > 1 && token.startsWith("$"))) {
            int end = sql.indexOf(token, at);
            at = end < 0 ? sql.length() : end + token.length();
        }
        return token == null ? null : token.toLowerCase(Locale.ROOT); // Not earlier, because the tags of dollar quotes are case-sensitive.
    }

    private String next(Pattern pattern) {
        Matcher match = pattern.matcher(sql);
        boolean found = match.find(at);
        at = found ? match.end() : sql.length();
        return found ? match.group() : null;
    }
}
