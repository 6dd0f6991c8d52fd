package io.github.decreetx.spring;

import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;
import org.springframework.util.Assert;
import org.springframework.util.PatternMatchUtils;

/**
 * The settings decree.included-KIND and decree.excluded-KIND. Following transactions is right for one bean and wrong for another, so the
 * application has to choose. This collects the beans without a choice until SetupCheck reports them. It is safe for concurrent use.
 */
final class BeanChoices {
    /** The template is the text of an error, with the lines for the atomic choice, the inclusion and the exclusion as its arguments. */
    record Kind(String name, String atomicSetting, String template) {}

    private final Kind kind;
    private final String includedSetting;
    private final String excludedSetting;
    /** These can be patterns, because an application may generate the names of the beans that it creates later. */
    private final List<String> included;
    private final List<String> excluded;
    private final boolean testMode;
    private final Map<String, String> undecided = new LinkedHashMap<>(); // guarded by this
    private final Map<String, String> rejected = new LinkedHashMap<>(); // guarded by this
    private volatile boolean started;

    BeanChoices(Kind kind, List<String> defaultExclusions, Environment environment) {
        this.kind = kind;
        includedSetting = "decree.included-" + kind.name;
        excludedSetting = "decree.excluded-" + kind.name;
        testMode = Binder.get(environment).bind("decree.test-mode", Boolean.class).orElse(false);
        included = Binder.get(environment).bind(includedSetting, String[].class).map(List::of).orElse(List.of());
        excluded = Binder.get(environment).bind(excludedSetting, String[].class).map(List::of)
                .orElse(defaultExclusions.stream().filter(bean -> !included.contains(bean)).toList());
        excluded.forEach(bean -> Assert.state(!included.contains(bean),
                "The bean \"" + bean + "\" is in both " + includedSetting + " and " + excludedSetting + ". Remove it from one of them."));
    }

    boolean isExcluded(String bean) {
        return excluded.contains(bean);
    }

    /** Test mode includes every bean, because nothing is atomic there. */
    boolean isIncluded(String bean) {
        return testMode || included.stream().anyMatch(pattern -> PatternMatchUtils.simpleMatch(pattern, bean));
    }

    /** A pattern does not count, because it may be meant only for the beans that are not excluded. */
    boolean isIncludedByName(String bean) {
        return included.contains(bean);
    }

    /** Returns the error for a write of this bean, or null if it is included. The description follows the bean's name in a sentence. */
    String refusal(String bean, String description) {
        return isIncluded(bean) ? null : explain(Map.of(bean, description));
    }

    /** Stops the start unless the bean is included. After the start, the caller has to use {@link #refusal}. */
    synchronized void require(String bean, String description) {
        if (!started && !isIncluded(bean)) {
            undecided.putIfAbsent(bean, description);
        }
    }

    /** Stops the start because the bean cannot follow transactions, or throws if the application has started. */
    synchronized void reject(String bean, String problem) {
        String message = "The bean \"" + bean + "\" " + problem;
        Assert.state(!started, message);
        rejected.putIfAbsent(bean, message);
    }

    void rejectUnlessIncluded(String bean, String problem) {
        if (!isIncluded(bean)) {
            reject(bean, problem + " To accept this risk instead, add its name to " + includedSetting + ".");
        }
    }

    void rejectUnlessExcluded(String bean, String problem) {
        if (!isExcluded(bean)) {
            reject(bean, problem + " If it is meant to stay outside transactions, add its name to " + excludedSetting + ".");
        }
    }

    boolean hasStarted() {
        return started;
    }

    /** Returns the problems that stop the start. */
    synchronized List<String> start() {
        started = true;
        List<String> problems = new ArrayList<>(rejected.values());
        if (!undecided.isEmpty()) {
            problems.add(explain(undecided));
        }
        return problems;
    }

    private String explain(Map<String, String> descriptions) {
        Collection<String> names = descriptions.keySet();
        return names.stream().map(bean -> "The bean \"" + bean + "\" " + descriptions.get(bean)).collect(Collectors.joining("\n  "))
                + "\n  Choose what each does in a transaction, and leave its name in one of these lines:\n" + kind.template.formatted(
                        names.stream().map(bean -> kind.atomicSetting + "=" + bean).collect(Collectors.joining("\n")),
                        line(includedSetting, included, names), line(excludedSetting, excluded, names)).indent(4).stripTrailing();
    }

    /** The line repeats the present value, so that it can replace it, and so that a misspelled name shows. */
    private static String line(String setting, List<String> present, Collection<String> added) {
        return setting + "=" + Stream.concat(present.stream(), added.stream()).collect(Collectors.joining(","));
    }
}
